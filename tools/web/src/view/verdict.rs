//! Renders the summary at the top of the page: which node serves, whether the cluster can tolerate
//! another failure, and the events of the last day.

use maud::{Markup, html};
use repl_base::ui::advice::shown_command;
use repl_cluster::admin::{Health, Judgement, Problem};

use super::history::news;
use super::text::{self, capitalised, name};
use crate::board::{Board, NodeInfo};

pub(super) fn part(board: &Board, infos: &[NodeInfo], found: Option<&Judgement>) -> Markup {
    let Some(found) = found else {
        return html! { div.verdict { h1 { "Connecting to the nodes" } } };
    };
    let class = match found.health {
        Health::Ok => "good",
        Health::Degraded if !found.is_split() => "warn",
        Health::Degraded | Health::Down => "bad",
    };
    let (headline, rest) = lines(found);
    html! {
        div class={ "verdict " (class) } {
            header {
                h1 { @if found.serves.is_some() { (name(headline)) } @else { (name(&capitalised(headline))) } }
                @if !found.is_locked_out { span class={ "health " (class) } { (found.health.as_str()) } }
            }
            p.may { (name(&sentence(rest, board))) }
            @for found in &found.causes { (cause(found)) }
            (news(board, infos))
        }
    }
}

/// Returns the headline, and the line below it.
fn lines(found: &Judgement) -> (&str, &str) {
    if found.is_split() {
        ("Split brain", &found.summary)
    } else if found.serves.is_some() && found.health == Health::Down {
        ("The service is down", &found.summary)
    } else if found.serves.is_none() && found.is_locked_out {
        ("This host is locked out", &found.outlook)
    } else {
        (&found.head, &found.outlook)
    }
}

/// Renders a cause and its steps.
fn cause(cause: &Problem) -> Markup {
    html! {
        div.cause {
            p { strong { (name(&cause.text)) } " " span.quiet.word { "[" (cause.code_name()) "]" } }
            @for step in &cause.advice {
                p.step { "On " (name(&step.host)) ": " (name(&step.text)) }
                @if let Some(loses) = &step.loses { p.loses { "This can lose " (name(loses)) } }
                @if let Some(command) = shown_command(step) { (text::command(&command)) }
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
    capitalised(text)
}

#[cfg(test)]
mod tests {
    use repl_cluster::admin::Advice;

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
        let mut found = repl_testing::example_status().causes(&config).remove(0);
        found.advice = vec![
            Advice::run("a", "force it", "replctl promote --force")
                .confirmed("pbx")
                .losing("writes"),
        ];
        let html = super::cause(&found).into_string();
        repl_testing::assert_contains(&html, &["<code>replctl promote ", ">--force</span></code>"]);
    }
}
