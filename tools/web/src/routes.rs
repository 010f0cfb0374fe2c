//! Maps paths to handlers, and serves the page and its updates.
//!
//! Every link and redirect is relative, so the page works under any sub-path of a proxy.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use axum::Router;
use axum::body::to_bytes;
use axum::extract::{Request, State};
use axum::http::header::{self, HeaderName};
use axum::http::{HeaderValue, StatusCode, Uri};
use axum::middleware::{map_request, map_response};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use repl_cluster::config::WebRead;
use tokio::time::timeout;

use super::app::App;
use super::client::Client;
use super::responses::{BODY_TIMEOUT, Shared, html, message, to_page};
use super::server::Peer;
use super::sessions::{Cause, Session};
use super::tls::ChannelBinding;
use super::view::{self, Controls};
use super::{forms, hosts};

const STYLE: &str = include_str!("style.css");
const SCRIPT: &str = include_str!("script.js");

/// The security headers of every response. The page may load and run only this server's files, and
/// no other site may embed it.
const HEADERS: [(HeaderName, &str); 6] = [
    (
        header::CONTENT_SECURITY_POLICY,
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; form-action 'self'; \
         base-uri 'none'; frame-ancestors 'none'",
    ),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::X_FRAME_OPTIONS, "DENY"),
    (header::REFERRER_POLICY, "same-origin"),
    (header::CACHE_CONTROL, "no-store"),
    (
        HeaderName::from_static("cross-origin-opener-policy"),
        "same-origin",
    ),
];

/// All routes of the web server.
pub(super) fn router(app: Arc<App>) -> Router {
    let file = |kind: &'static str, text: &'static str| {
        get(move || async move { ([(header::CONTENT_TYPE, kind)], text) })
    };
    // A restored tab or a bookmark requests a form's address with GET.
    let back = || get(async || to_page());
    let routes = Router::new()
        .route("/", get(page))
        .route("/live", get(update))
        .route("/login", get(forms::login_page).post(forms::log_in))
        .route("/logout", back().post(forms::log_out))
        .route("/act", back().post(forms::act))
        .route("/style.css", file("text/css; charset=utf-8", STYLE))
        .route("/script.js", file("text/javascript; charset=utf-8", SCRIPT))
        .route("/icon.svg", file("image/svg+xml", include_str!("icon.svg")))
        .route(hosts::NONCE_PATH, post(nonce))
        .route(hosts::ASK_PATH, post(ask))
        .fallback(async || message(StatusCode::NOT_FOUND, "Page not found."))
        .with_state(app);
    Router::new()
        .fallback_service(routes)
        .layer(map_request(strip_sub_path))
        .layer(map_response(async |mut response: Response| {
            for (name, value) in HEADERS {
                response
                    .headers_mut()
                    .insert(name, HeaderValue::from_static(value));
            }
            response
        }))
}

/// Removes the sub-path that a proxy on this host has left in the request.
async fn strip_sub_path(mut request: Request) -> Request {
    let (uri, peer) = (request.uri(), request.extensions().get::<Peer>());
    let is_for_nodes = [hosts::NONCE_PATH, hosts::ASK_PATH].contains(&uri.path());
    if peer.is_some_and(|peer| peer.is_local) && !is_for_nodes {
        let file = uri.path().rsplit('/').next().unwrap_or("");
        if let Ok(uri) = format!("/{file}?{}", uri.query().unwrap_or("")).parse() {
            *request.uri_mut() = uri;
        }
    }
    request
}

async fn page(app: Shared, client: Client) -> Response {
    let session = app.session(&client, Cause::Refresh);
    if session.is_none() && client.is_from_foreign_link() {
        return html(StatusCode::OK, view::reopen());
    }
    if !app.may_view(session.as_ref(), &client) {
        let note = if client.cookies(&app.cookie).next().is_some() {
            Some("Your session has ended. Log in again.")
        } else if app.read == WebRead::Anyone {
            Some("To view the page without a login, open it by the host's own name or IP address.")
        } else {
            None
        };
        return forms::login_form(&app, &client, StatusCode::OK, "", note);
    }
    let infos = app.board.view().await;
    let session = session.as_ref();
    let token = session.map(Session::token).unwrap_or_default();
    let parts = view::parts(&app.board, &infos, controls(session, &token));
    let frame = frame_id(&app, session);
    html(
        StatusCode::OK,
        view::page(&app.board, session, &frame, &parts),
    )
}

fn controls<'a>(session: Option<&Session>, token: &'a str) -> Option<Controls<'a>> {
    session.filter(|s| s.may_act()).map(|_| Controls { token })
}

/// Identifies everything outside the updated parts. The script reloads the page when it changes.
fn frame_id(app: &App, session: Option<&Session>) -> String {
    let user = session.map(|session| (&session.name, session.may_act()));
    let nodes = app.board.config.nodes.iter();
    let links: Vec<_> = nodes.map(|node| (&node.name, node.web_address())).collect();
    let mut hasher = DefaultHasher::new();
    (STYLE, SCRIPT, &app.cookie, links, user).hash(&mut hasher);
    format!("{:x}", hasher.finish())
}

/// Returns the parts of the page that differ from those that the browser has.
///
/// The page polls instead of holding a stream open. A browser allows six connections per host for
/// all its tabs, and proxies buffer streams or cut them.
async fn update(app: Shared, client: Client, uri: Uri) -> Response {
    let query = form_urlencoded::parse(uri.query().unwrap_or("").as_bytes());
    let query: BTreeMap<_, _> = query.collect();
    let cause = match query.contains_key("input") {
        true => Cause::Input,
        false => Cause::Refresh,
    };
    let session = app.session(&client, cause);
    let session = session.as_ref();
    if !app.may_view(session, &client) {
        return message(StatusCode::FORBIDDEN, "Log in first.");
    }
    let infos = app.board.view().await;
    let have = query.get("have").map_or("", |have| have);
    let (mut hashes, mut changed) = (Vec::new(), BTreeMap::new());
    // The script fills in the token, so that a new token does not change a part.
    for (id, markup) in view::parts(&app.board, &infos, controls(session, "")) {
        let text = markup.into_string();
        let hash = format!("{:x}", app.part_key.hash_one((id, &text)));
        if !have.split('.').any(|known| known == hash) {
            changed.insert(id, text);
        }
        hashes.push(hash);
    }
    let update = serde_json::json!({
        "frame": frame_id(&app, session),
        "token": session.map(Session::token),
        "have": hashes.join("."),
        "parts": changed,
    });
    (
        [(header::CONTENT_TYPE, "application/json")],
        update.to_string(),
    )
        .into_response()
}

async fn nonce(app: Shared) -> Response {
    match app.trust.nonce() {
        Ok(nonce) => nonce.into_response(),
        Err(error) => forms::no_random(&error),
    }
}

async fn ask(State(app): Shared, request: Request) -> Response {
    let (head, body) = request.into_parts();
    let Ok(Ok(body)) = timeout(BODY_TIMEOUT, to_bytes(body, hosts::QUESTION_BYTES_MAX)).await
    else {
        return StatusCode::BAD_REQUEST.into_response();
    };
    let channel = head
        .extensions
        .get::<ChannelBinding>()
        .cloned()
        .unwrap_or_default();
    let (trust, host, board) = (&app.trust, &app.host, &app.board);
    match hosts::answer(trust, host, board, &head.headers, &channel, &body).await {
        Some((body, seal)) => ([seal], body).into_response(),
        None => StatusCode::FORBIDDEN.into_response(),
    }
}
