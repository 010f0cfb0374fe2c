//! Renders the summary at the top of the page: which node serves, whether the cluster can tolerate
//! another failure, and the events of the last day.

use maud::{Markup, html};
use nbd_server::admin::Health;
use nbd_server::internal::admin::{Cause, Judgement};
use repl_base::ui::advice::shown_command;

use super::history::news;
use super::name;
use crate::board::{Board, NodeInfo};

pub(super) fn part(board: &Board, infos: &[NodeInfo]) -> Markup {
    let replies = infos
        .iter()
        .map(|info| info.disk.as_ref().map(Result::as_deref));
    let replies: Vec<_> = replies.collect();
    if replies.iter().all(Option::is_none) {
        return html! { div.verdict { h1 { "Connecting to the nodes" } } };
    }
    let found = Judgement::new(&board.config, &replies);
    let class = match found.health {
        Health::Ok => "good",
        Health::Degraded if !found.is_split() => "warn",
        Health::Degraded | Health::Down => "bad",
    };
    html! {
        div class={ "verdict " (class) } {
            @if found.is_split() {
                h1 { "Split brain" }
                p.may { (found.summary) }
            } @else {
                h1 {
                    @match &found.serves {
                        Some(_) if found.health == Health::Down => "The service is down",
                        Some(node) => { (name(node)) " serves" }
                        None if found.is_locked_out => "This host is locked out",
                        None => "Nobody serves",
                    }
                }
                p.may { (sentence(&found.outlook, board)) }
            }
            @for found in &found.causes { (cause(found)) }
            (news(board, infos))
        }
    }
}

/// Renders a cause and its steps. A command is a block that is never wrapped.
fn cause(cause: &Cause) -> Markup {
    html! {
        div.cause {
            p { strong { (name(&cause.text)) } " " span.quiet { "[" (cause.code) "]" } }
            @for step in &cause.advice {
                p.step { "On " (name(&step.host)) ": " (name(&step.text)) }
                @if let Some(loses) = &step.loses { p.loses { "This can lose " (name(loses)) } }
                @if let Some(command) = shown_command(step) { pre { code { (command) } } }
            }
        }
    }
}

/// Capitalises the first letter, unless the text begins with a node's name.
fn sentence(text: &str, board: &Board) -> String {
    if board
        .config
        .nodes
        .iter()
        .any(|node| text.split(' ').next() == Some(&node.name))
    {
        return text.to_owned();
    }
    let mut chars = text.chars();
    let first = chars.next().map(|c| c.to_uppercase().to_string());
    first.unwrap_or_default() + chars.as_str()
}

#[cfg(test)]
mod tests {
    use nbd_server::admin::Report;
    use nbd_server::internal::admin::Advice;

    use super::*;

    #[test]
    fn a_sentence_is_capitalised_unless_it_begins_with_any_node() {
        let board = Board::new(repl_testing::Site::new("ab").config.clone(), 0);
        assert_eq!(sentence("pbx-b may fail", &board), "pbx-b may fail");
        assert_eq!(sentence("if pbx-b fails", &board), "If pbx-b fails");
    }

    #[test]
    fn a_step_that_can_lose_data_lacks_its_answer() {
        let config = repl_testing::Site::new("abc").config;
        let mut found = Report::from(repl_testing::example_status())
            .causes(&config)
            .remove(0);
        found.advice = vec![
            Advice::run("a", "force it", "replctl promote --force")
                .confirmed("pbx")
                .losing("writes"),
        ];
        let html = super::cause(&found).into_string();
        repl_testing::assert_contains(&html, &["<code>replctl promote --force<"]);
    }
}
