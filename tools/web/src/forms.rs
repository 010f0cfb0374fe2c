//! Handles the page's forms: log in, log out, and start, stop or move a service.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use repl_base::system::mutex::lock;
use tokio::time::timeout;

use super::app::App;
use super::client::{Client, Site};
use super::facts::Action;
use super::login::PASSWORD_BYTES_MAX;
use super::orders::{FRESH, Order, Outcome, Task};
use super::responses::{BODY_TIMEOUT, Shared, html, message, to_page};
use super::sessions::{Cause, IDLE, Session};
use super::trust::{RANDOM_CHARS, is_equal, random};
use super::{hosts, view};

/// The maximum size of a form. Percent-encoding can triple the length of a password, and the rest
/// is for the other fields.
const FORM_BYTES_MAX: usize = 4 * PASSWORD_BYTES_MAX;
/// How long one request waits for a command. Proxies give up after 30 to 60 s.
const RESULT_WAIT: Duration = Duration::from_secs(15);

const FOREIGN: &str = "The request did not come from this page, and was refused. Reload the \
    page and try again. A proxy on another host must pass on the Host header.";

struct Form(BTreeMap<String, String>);

impl Form {
    /// Reads a form, unless another site sent it.
    async fn read(client: &Client, body: Body) -> Result<Self, (StatusCode, &'static str)> {
        if client.site() == Site::Foreign {
            return Err((StatusCode::FORBIDDEN, FOREIGN));
        }
        match timeout(BODY_TIMEOUT, to_bytes(body, FORM_BYTES_MAX)).await {
            Ok(Ok(body)) => Ok(Self(form_urlencoded::parse(&body).into_owned().collect())),
            _ => Err((
                StatusCode::BAD_REQUEST,
                "The form was incomplete or too long. Nothing was changed.",
            )),
        }
    }

    fn field(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    /// The age of the form's token, or `None` if the form is not from a page of this session.
    fn age(&self, client: &Client, session: &Session) -> Option<Duration> {
        let is_own = match client.site() {
            Site::Own => true,
            Site::Unproven(origin) => session.origin.as_deref() == Some(origin),
            Site::Foreign => false,
        };
        session.token_age(self.field("token")).filter(|_| is_own)
    }
}

/// Returns the login form, and sets a cookie that holds the same token as the form.
pub(super) fn login_form(
    app: &App,
    client: &Client,
    status: StatusCode,
    user: &str,
    note: Option<&str>,
) -> Response {
    // Reusing the token keeps the forms in other tabs valid.
    let is_token =
        |text: &str| text.len() == RANDOM_CHARS && text.bytes().all(|b| b.is_ascii_hexdigit());
    let known = client
        .cookies(&app.login_cookie)
        .find(|text| is_token(text));
    let token = match known.map_or_else(random, |token| Ok(token.into_owned())) {
        Ok(token) => token,
        Err(error) => return no_random(&error),
    };
    let cookie = [(
        header::SET_COOKIE,
        client.set_cookie(&app.login_cookie, &token),
    )];
    (
        cookie,
        html(status, view::login(&app.board, &token, user, note)),
    )
        .into_response()
}

pub(super) fn no_random(error: &getrandom::Error) -> Response {
    let text = format!("The server cannot generate random numbers: {error}");
    message(StatusCode::INTERNAL_SERVER_ERROR, &text)
}

pub(super) async fn login_page(app: Shared, client: Client) -> Response {
    match app.session(&client, Cause::Refresh) {
        Some(session) if session.may_act() => to_page(),
        _ => login_form(&app, &client, StatusCode::OK, "", None),
    }
}

pub(super) async fn log_in(app: Shared, client: Client, body: Body) -> Response {
    let form = match Form::read(&client, body).await {
        Ok(form) => form,
        Err((status, text)) => return message(status, text),
    };
    let (name, password) = (form.field("name"), form.field("password").to_owned());
    let refuse = |text: &str| login_form(&app, &client, StatusCode::FORBIDDEN, name, Some(text));
    // Where a proxy has replaced `Host`, the token proves the origin: another site can neither
    // read the cookie nor make the browser send it.
    let is_token = |cookie: &str| !cookie.is_empty() && is_equal(cookie, form.field("login"));
    let has_token = client
        .cookies(&app.login_cookie)
        .any(|cookie| is_token(&cookie));
    if client.site() != Site::Own && !has_token {
        return refuse(
            "The login form has expired, or cookies are blocked. Allow cookies and log in again.",
        );
    }
    let name = match app.logins.check(name, password, client.address).await {
        Ok(name) => name,
        Err(refused) => return refuse(&refused.to_string()),
    };
    app.close_sessions(&client);
    let opened = lock(&app.sessions).open(&name, client.origin(), app.now());
    match opened {
        Ok(cookie) => with_session_cookie(&app, &client, &cookie),
        Err(error) => no_random(&error),
    }
}

fn with_session_cookie(app: &App, client: &Client, value: &str) -> Response {
    let cookie = client.set_cookie(&app.cookie, value);
    ([(header::SET_COOKIE, cookie)], to_page()).into_response()
}

pub(super) async fn log_out(app: Shared, client: Client, body: Body) -> Response {
    let form = match Form::read(&client, body).await {
        Ok(form) => form,
        Err((status, text)) => return message(status, text),
    };
    match app.session(&client, Cause::Refresh) {
        Some(session) if form.age(&client, &session).is_none() => {
            return message(StatusCode::FORBIDDEN, FOREIGN);
        }
        Some(session) => {
            app.close_sessions(&client);
            eprintln!(
                "replctl: logout from {}: user {}",
                client.address.ip, session.name
            );
        }
        // Another site's form arrives without cookies, and must not delete them.
        None if client.cookies(&app.cookie).next().is_none() => return to_page(),
        None => {}
    }
    with_session_cookie(&app, &client, "")
}

/// Starts or stops a service on one of the hosts, or moves the managed service there.
pub(super) async fn act(app: Shared, client: Client, body: Body) -> Response {
    let form = match Form::read(&client, body).await {
        Ok(form) => form,
        Err((status, text)) => return message(status, text),
    };
    let (what, mut outcome) = match submit(&app, &client, &form) {
        Ok(submitted) => submitted,
        Err((status, text)) => return message(status, &text),
    };
    let _ = timeout(RESULT_WAIT, outcome.wait_for(Option::is_some)).await;
    let (status, result) = match outcome.borrow().clone() {
        Some(Ok(())) => (StatusCode::OK, "done".to_owned()),
        Some(Err(why)) => (StatusCode::CONFLICT, format!("failed: {why}")),
        None => (StatusCode::ACCEPTED, "still running".to_owned()),
    };
    message(status, &format!("{what}: {result}"))
}

/// Starts the command of a form, or finds it if the form was sent before.
fn submit(
    app: &Arc<App>,
    client: &Client,
    form: &Form,
) -> Result<(String, Outcome), (StatusCode, String)> {
    let forbidden = |text: &str| (StatusCode::FORBIDDEN, text.to_owned());
    let session = app.session(client, Cause::Input).ok_or_else(|| {
        forbidden("The command was not run because your session has ended. Log in and try again.")
    })?;
    let age = form
        .age(client, &session)
        .ok_or_else(|| forbidden(FOREIGN))?;
    if !session.may_act() {
        return Err(forbidden(&format!(
            "The command was not run because the page was idle for {} minutes. Log in and try again.",
            IDLE.as_secs() / 60
        )));
    }
    let nodes = &app.board.config.nodes;
    let node = nodes
        .iter()
        .position(|node| node.name == form.field("node"));
    let task = match form.field("action") {
        "move" => Some(Task::Move { when_idle: false }),
        "move-when-idle" => Some(Task::Move { when_idle: true }),
        word => Action::from_word(word)
            .map(|action| Task::Act(action, form.field("service").to_owned())),
    };
    let (Some(node), Some(task)) = (node, task) else {
        let text =
            "The command was not run because its node or action is unknown. Reload the page.";
        return Err((StatusCode::BAD_REQUEST, text.to_owned()));
    };
    let order = Order {
        token: form.field("token").to_owned(),
        node,
        task: task.clone(),
    };
    let name = nodes[node].name.clone();
    let what = match &task {
        Task::Act(action, service) => format!("{} {service} on {name}", action.word()),
        Task::Move { .. } => format!("move the service to {name}"),
    };
    let by = format!("{} ({})", session.name, client.address.ip);
    let mut orders = lock(&app.orders);
    if let Some(outcome) = orders.find(&order) {
        return Ok((what, outcome));
    }
    if age > FRESH {
        let why = format!(
            "not run, because it arrived {} s after the page last updated",
            age.as_secs()
        );
        eprintln!("replctl: {by}: {}: {why}", what.escape_debug());
        let text = format!("{what}: {why}. Check the current state and try again.");
        return Err((StatusCode::CONFLICT, text));
    }
    let app = Arc::clone(app);
    let work = async move {
        let (action, service) = match task {
            Task::Act(action, service) => (action, service),
            Task::Move { when_idle } => {
                return app
                    .host
                    .move_service(&app.board.config, &name, when_idle, &by)
                    .await;
            }
        };
        if node == app.board.me {
            return app.host.act(&service, action, &by).await;
        }
        let (me, node) = (app.board.node(), &app.board.config.nodes[node]);
        hosts::act(&app.trust, me, node, service, action, by).await
    };
    Ok((what, orders.start(order, work)))
}
