//! Renders the registered phones, each with the server that reports it.

use maud::{Markup, html};

use super::name;
use crate::board::{Board, NodeInfo};
use crate::facts::Table;

pub(super) fn part(board: &Board, infos: &[NodeInfo]) -> Markup {
    if board
        .config
        .web
        .as_ref()
        .is_none_or(|web| web.phones.is_none())
    {
        return html! {};
    }
    let nodes = board.config.nodes.iter().zip(infos);
    let told = nodes.filter_map(|(node, info)| {
        let facts = info.host.as_ref()?.as_ref().ok()?;
        Some((node.name.as_str(), facts.phones.as_ref()?))
    });
    let (known, unknown): (Vec<_>, Vec<_>) = told.partition(|(_, found)| found.is_ok());
    let known = known
        .into_iter()
        .filter_map(|(node, found)| Some((node, found.as_ref().ok()?)));
    let known: Vec<_> = known.collect();
    // `repl-witness` has no web server, and no phones.
    let hosts = board
        .config
        .nodes
        .iter()
        .filter(|node| !node.runs_repl_witness());
    let is_complete = known.len() == hosts.count();
    let known: Vec<_> = known
        .into_iter()
        .filter(|(_, table)| !table.rows.is_empty())
        .collect();
    let count: usize = known
        .iter()
        .map(|(_, table)| table.rows.len() + table.more)
        .sum();
    // Servers with the same columns share a table.
    let mut kinds: Vec<&[String]> = known
        .iter()
        .map(|(_, table)| table.columns.as_slice())
        .collect();
    kinds.sort_unstable();
    kinds.dedup();
    html! {
        h2 { "Phones " span.count {
            // A host that gave no list may have phones too.
            @match (is_complete, count) {
                (true, _) => { (count) " registered" }
                (false, 0) => "number unknown",
                (false, _) => { "at least " (count) " registered" }
            }
        } }
        @for columns in kinds {
            (list(columns, known.iter().filter(|(_, table)| table.columns == columns)))
        }
        @for (node, table) in known.iter().filter(|(_, table)| table.more > 0) {
            p.quiet { "and " (table.more) " more on " (name(node)) }
        }
        @for (node, found) in unknown {
            @if let Err(why) = found { p.quiet { "No phone list from " (name(node)) ": " (why) } }
        }
    }
}

fn list<'a>(columns: &[String], servers: impl Iterator<Item = &'a (&'a str, &'a Table)>) -> Markup {
    html! {
        div.wide {
            table {
                thead { tr { @for column in columns { th { (name(column)) } } th { "Server" } } }
                tbody {
                    @for (node, table) in servers {
                        @for row in &table.rows {
                            tr {
                                @for index in 0..columns.len() { td { (name(row.get(index).map_or("", String::as_str))) } }
                                td { (name(node)) }
                            }
                        }
                    }
                }
            }
        }
    }
}
