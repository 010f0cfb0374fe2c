//! Renders the summary at the top of the page: which node serves, whether the cluster can tolerate
//! another failure, and the events of the last day.

use maud::{Markup, html};
use repl_base::ui::advice::shown_command;
use repl_cluster::admin::verdict::Unused;
use repl_cluster::admin::{Advice, Code, Health, Judgement};

use super::history::news;
use super::stopped::Stopped;
use super::text::{self, capitalised, name};
use crate::board::{Board, NodeInfo};

pub(super) fn part(board: &Board, infos: &[NodeInfo], found: Option<&Judgement>) -> Markup {
    let Some(found) = found else {
        return html! { div.verdict { h1 { "Connecting to the nodes" } } };
    };
    let stopped = Stopped::find(board, infos, found);
    let (class, badge) = match found.health {
        _ if found.unused.is_some() => ("unused", "not in use"),
        _ if stopped.is_some() => ("warn", "stopped"),
        Health::Ok => ("good", found.health.as_str()),
        Health::Degraded if !found.is_split() => ("warn", found.health.as_str()),
        Health::Degraded | Health::Down => ("bad", found.health.as_str()),
    };
    let (headline, rest) = match (&stopped, lines(found)) {
        (Some(stopped), _) => (stopped.headline(), &*found.summary),
        (None, (headline, rest)) if found.serves.is_some() => (headline.to_owned(), rest),
        (None, (headline, rest)) => (capitalised(headline), rest),
    };
    let is_repeated = found.causes.iter().any(|cause| cause.text == rest);
    html! {
        div class={ "verdict " (class) } {
            header {
                h1 { (name(&headline)) }
                @if !found.is_locked_out { span class={ "health " (class) } { (badge) } }
            }
            @if !is_repeated { p.may { (text::sentence(&sentence(rest, board))) } }
            @if let Some(stopped) = &stopped { (stopped.step()) }
            @for index in 0..found.causes.len() { (cause(found, index)) }
            (news(board, infos))
        }
    }
}

/// Returns the headline, and the line below it.
fn lines(found: &Judgement) -> (&str, &str) {
    if found.is_split() {
        ("Split brain", &found.summary)
    } else if found.unused == Some(Unused::New) {
        ("New cluster", &found.summary)
    } else if found.serves.is_some() && found.health == Health::Down {
        ("The service is down", &found.summary)
    } else if found.serves.is_none() && found.is_locked_out {
        ("This host is locked out", &found.outlook)
    } else {
        (&found.head, &found.outlook)
    }
}

/// Renders a cause and its steps. A step that can lose data is folded while a harmless one comes
/// before it, together with the steps that follow it.
fn cause(found: &Judgement, index: usize) -> Markup {
    let cause = &found.causes[index];
    let is_harmless = |step: &Advice| step.loses.is_none();
    let harmless = cause.advice.iter().take_while(|s| is_harmless(s)).count();
    let mut earlier = found.causes[..index]
        .iter()
        .filter_map(|c| c.advice.first());
    // Every way out of a split brain loses data.
    let is_folded = !found.is_split() && (harmless > 0 || earlier.any(is_harmless));
    let (shown, folded) = match is_folded {
        true => cause.advice.split_at(harmless),
        false => cause.advice.split_at(cause.advice.len()),
    };
    html! {
        div.cause {
            @if found.unused.is_some() && cause.is(Code::NoPrimary) && !shown.is_empty() {
                p { strong { "Next step" } }
            } @else {
                p { strong { (text::sentence(&cause.text)) } " " span.quiet.word { "[" (cause.code_name()) "]" } }
            }
            (steps(shown))
            @if !folded.is_empty() {
                details id={ "resort-" (index) "-" (cause.code_name()) } {
                    summary.quiet { "If the steps above do not help" }
                    (steps(folded))
                }
            }
        }
    }
}

fn steps(steps: &[Advice]) -> Markup {
    html! {
        @for step in steps {
            p.step { "On " (name(&step.host)) ": " (text::sentence(&step.text)) }
            @if let Some(loses) = &step.loses { p.loses { "This can lose " (name(loses)) } }
            @if let Some(command) = shown_command(step) { (text::command(&command)) }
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
    use super::*;

    #[test]
    fn a_sentence_is_capitalised_unless_it_begins_with_any_node() {
        let board = Board::new(repl_testing::Site::new("ab").config.clone(), 0);
        assert_eq!(sentence("pbx-b may fail", &board), "pbx-b may fail");
        assert_eq!(sentence("if pbx-b fails", &board), "If pbx-b fails");
    }

    #[test]
    fn a_step_that_can_lose_data_is_folded_only_behind_a_harmless_one() {
        let config = repl_testing::Site::new("abc").config;
        let status = repl_testing::example_status();
        let mut found = Judgement::new(&config, &[Some(Ok(&status)), None, None]);
        let example = found.causes[0].clone();
        let step = |text: &str| match text {
            "wipe" => Advice::manual("a", text).losing("data"),
            _ => Advice::manual("a", text),
        };
        for (causes, is_shown) in [
            (&["start wipe"][..], false),
            (&["start", "wipe mount"], false),
            (&["wipe mount"], true),
            (&["", "wipe", "start"], true),
        ] {
            found.causes = vec![example.clone(); causes.len()];
            for (cause, words) in found.causes.iter_mut().zip(causes) {
                cause.advice = words.split_whitespace().map(step).collect();
            }
            let html = String::from_iter((0..causes.len()).map(|at| cause(&found, at).0));
            let open = html.split("<details").next().unwrap();
            assert!(html.contains("wipe"), "{html}");
            let is_there = ["wipe", "can lose"].map(|text| open.contains(text));
            assert_eq!(is_there, [is_shown; 2], "{html}");
            assert!(is_shown || !open.contains("mount"), "{html}");
        }
    }

    #[test]
    fn a_step_that_can_lose_data_lacks_its_answer() {
        let force = Advice::run("a", "force it", "replctl promote --force");
        let html = steps(&[force.confirmed("pbx").losing("writes")]).into_string();
        repl_testing::assert_contains(&html, &["<code>replctl promote ", ">--force</span></code>"]);
    }
}
