//! Renders the summary at the top of the page: which node serves, whether the cluster can tolerate
//! another failure, and the events of the last day.

use maud::{Markup, html};
use nbd_server::admin::{Answer, Health, verdict_of_reports};

use super::history::news;
use super::name;
use crate::web::board::{Board, NodeInfo};

pub(super) fn part(board: &Board, infos: &[NodeInfo]) -> Markup {
    let nodes = board.config.nodes.iter().zip(infos);
    let answers = nodes.filter_map(|(node, info)| {
        let said = info.disk.as_ref()?;
        let said = said
            .as_ref()
            .map(|report| &report.status)
            .map_err(String::as_str);
        Some(Answer {
            node: &node.name,
            said,
        })
    });
    let answers: Vec<_> = answers.collect();
    if answers.is_empty() {
        return html! { div.verdict { h1 { "Connecting to the nodes" } } };
    }
    let reports = infos
        .iter()
        .filter_map(|info| info.disk.as_ref()?.as_deref().ok());
    let found = verdict_of_reports(&board.config, &answers, &Vec::from_iter(reports));
    let class = match found.health {
        Health::Ok => "good",
        Health::Degraded => "warn",
        Health::Down => "bad",
    };
    // The verdict starts with the same words as the heading, so strip them from it.
    let serves = found.serves.as_ref().map_or_else(
        || "nobody serves".to_owned(),
        |node| format!("{node} serves"),
    );
    let more = found.text.strip_prefix(&serves).unwrap_or(&found.text);
    html! {
        div class={ "verdict " (class) } {
            h1 {
                @match &found.serves {
                    Some(node) => { (name(node)) " serves" }
                    None => "Nobody serves",
                }
            }
            p.may { (sentence(more)) }
            (news(board, infos))
        }
    }
}

/// Turns the remainder of a text into a sentence: strips leading punctuation and capitalises the
/// first letter.
fn sentence(text: &str) -> String {
    let text = text.trim_start_matches([';', ':', ',', ' ']);
    let mut chars = text.chars();
    let first = chars.next().map(|c| c.to_uppercase().to_string());
    first.unwrap_or_default() + chars.as_str()
}
