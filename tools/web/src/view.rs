//! Renders the page as HTML.
//!
//! Names from users, phones and hosts always appear as plain text. maud escapes them, and `bdi`
//! elements keep a name's text direction from affecting its surroundings.

mod charts;
mod disk;
mod history;
mod nodes;
mod phones;
mod service;
mod stopped;
#[cfg(test)]
mod tests;
mod text;
mod undo;
mod verdict;

use maud::{DOCTYPE, Markup, html};
use repl_cluster::admin::primary::primary_among;
use repl_cluster::admin::{Diagnosis, Judgement, Status};

use self::text::name;
use super::board::{Board, NodeInfo};
use super::sessions::{IDLE, Session};

/// A section of the page, as its element id and its markup. The script replaces the section when it
/// changes.
pub(super) type Part = (&'static str, Markup);

/// Present if the user may start, stop and move services.
#[derive(Clone, Copy)]
pub(super) struct Controls<'a> {
    /// The token that the forms carry.
    pub(super) token: &'a str,
}

/// Returns a node's report, if it answered.
fn report(info: &NodeInfo) -> Option<&Status> {
    info.disk.as_ref()?.as_deref().ok()
}

/// Returns the reports of the nodes that answered.
fn reports(infos: &[NodeInfo]) -> impl Iterator<Item = &Status> {
    infos.iter().filter_map(report)
}

/// Whether a node is empty because the cluster has not had its first Primary.
fn is_new(status: &Status) -> bool {
    let diagnosis = status.diagnosis.as_ref();
    diagnosis.is_some_and(Diagnosis::awaits_first_promotion)
}

/// Returns the verdict, or `None` until the first poll of a node has ended.
fn judge(board: &Board, infos: &[NodeInfo]) -> Option<Judgement> {
    let replies = infos
        .iter()
        .map(|info| info.disk.as_ref().map(Result::as_deref));
    let replies: Vec<_> = replies.collect();
    let has_reply = replies.iter().any(Option::is_some);
    has_reply.then(|| Judgement::new(&board.config, &replies))
}

/// Returns the Primary's status.
fn primary(infos: &[NodeInfo]) -> Option<&Status> {
    primary_among(infos.iter().filter_map(report), |status| status)
}

/// Renders a UTC timestamp. The script converts it to the browser's time zone.
fn time(text: &str) -> Markup {
    let plain = text.replace('T', " ");
    let plain = plain
        .split('.')
        .next()
        .unwrap_or(&plain)
        .trim_end_matches('Z');
    html! { time datetime=(text) { (plain) " UTC" } }
}

/// Renders all sections of the page that receive live updates.
pub(super) fn parts(
    board: &Board,
    infos: &[NodeInfo],
    controls: Option<Controls<'_>>,
) -> Vec<Part> {
    let found = judge(board, infos);
    let causes = found.as_ref().map_or(&[][..], |found| &found.causes);
    vec![
        ("verdict", verdict::part(board, infos, found.as_ref())),
        ("nodes", nodes::part(board, infos, causes, controls)),
        ("service", service::part(board, infos, controls)),
        ("disk", disk::part(board, infos)),
        ("charts", charts::part(infos)),
        ("history", history::part(board, infos)),
        ("undo", undo::part(&board.config, infos)),
        ("phones", phones::part(board, infos)),
    ]
}

fn frame(title: &str, class: &str, head: &Markup, body: &Markup) -> Markup {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                title { (title) }
                link rel="icon" href="icon.svg";
                link rel="stylesheet" href="style.css";
                (head)
            }
            body class=(class) { (body) }
        }
    }
}

/// The whole page.
pub(super) fn page(
    board: &Board,
    session: Option<&Session>,
    frame_id: &str,
    parts: &[Part],
) -> Markup {
    let node = board.node();
    let others = board
        .config
        .nodes
        .iter()
        .filter(|other| other.name != node.name);
    let others: Vec<_> = others
        .filter_map(|other| Some((other, other.web_address()?)))
        .collect();
    let scheme = if node.web_is_encrypted() {
        "https"
    } else {
        "http"
    };
    let body = html! {
        header.top {
            span.resource { (name(&board.config.resource)) }
            span.from { "viewed from " (name(&node.name)) }
            span.account {
                @if session.is_some_and(|session| !session.may_act()) {
                    span { "View only after " (IDLE.as_secs() / 60) " idle minutes" }
                }
                @if !session.is_some_and(Session::may_act) { a href="login" { "Log in" } }
                @if let Some(session) = session {
                    form action="logout" method="post" {
                        input type="hidden" name="token" value=(session.token());
                        button { "Log out " (name(&session.name)) }
                    }
                }
            }
        }
        p #stale role="alert" hidden {
            strong { "No connection to " (name(&node.name)) ". " }
            "The information below is out of date."
            @if !others.is_empty() { " Open the page on another node:" }
            @for (other, address) in others {
                " " a href={ (scheme) "://" (address) "/" } { (name(&other.name)) }
            }
        }
        main data-frame=(frame_id) {
            @for (id, part) in parts {
                section id=(id) { (part) }
            }
        }
        div #said hidden { p role="status" {} button type="button" { "Close" } }
    };
    let head = html! {
        script src="script.js" defer {}
        noscript { meta http-equiv="refresh" content="5"; }
    };
    frame(&board.config.resource, "page", &head, &body)
}

/// Renders the login form. `note` explains why the form is being shown, and `user` is the name from
/// the failed attempt, if any.
pub(super) fn login(board: &Board, token: &str, user: &str, note: Option<&str>) -> Markup {
    let body = html! {
        main {
            h1 { (name(&board.config.resource)) }
            @if let Some(note) = note { p.refused role="alert" { (note) } }
            form action="login" method="post" {
                input type="hidden" name="login" value=(token);
                label {
                    "Name"
                    input #name name="name" type="text" autocomplete="username" autocapitalize="none"
                        autocorrect="off" spellcheck="false" value=(user) required autofocus[user.is_empty()];
                }
                label {
                    "Password"
                    input #password name="password" type="password" autocomplete="current-password" required
                        autofocus[!user.is_empty()];
                }
                button { "Log in" }
            }
        }
    };
    let title = format!("{}: log in", board.config.resource);
    frame(&title, "small", &html! {}, &body)
}

/// Opens the page again from its own site, so that the browser sends the session cookie.
pub(super) fn reopen() -> Markup {
    let head = html! { meta http-equiv="refresh" content="0; url=./"; };
    let body = html! { main { p { a href="./" { "Open the page" } } } };
    frame("replicator", "small", &head, &body)
}

/// One message with a link back.
pub(super) fn message(text: &str) -> Markup {
    let body = html! {
        main {
            p #said { (text) }
            p { a href="./" { "Back" } }
        }
    };
    frame("replicator", "small", &html! {}, &body)
}
