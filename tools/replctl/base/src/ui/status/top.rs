//! Formats the output of `replctl top`.

use repl_cluster::admin::Judgement;

use super::{Cell, aligned, bytes, headings, plain};
use crate::ui::top::{Part, Rate, Top};

/// Writes always have a slowest part. From this time on, it reads as a fault.
const SLOW_MS: f64 = 50.0;

/// Formats one screen: the verdict, the volumes, the data nodes, and what writes wait for.
pub fn top(resource: &str, verdict: &Judgement, top: &Top, colour: bool) -> String {
    let mut out = super::headline(resource, verdict, colour);
    out.extend(
        verdict
            .causes
            .iter()
            .filter(|_| verdict.unused.is_none())
            .map(|c| format!("  {} [{}]\n", c.text, c.code_name())),
    );
    let mut volumes = headings("VOLUME,READS/S,READ/S,LATENCY,WRITES/S,WRITTEN/S,LATENCY");
    for volume in &top.volumes {
        let rates = [&volume.read, &volume.write].into_iter().flat_map(rate);
        volumes.push([plain(&volume.name)].into_iter().chain(rates).collect());
    }
    let mut nodes = headings("JOURNAL,WRITES/S,WRITTEN/S,DISK,DISK+LINK,BEHIND");
    for node in &top.nodes {
        let mut row = vec![plain(&node.name)];
        row.extend(
            node.journal
                .as_ref()
                .map_or_else(|| ["?"; 3].map(plain), rate),
        );
        row.push(or_dash(node.acknowledgement_ms.map(latency)));
        row.push(or_dash(node.behind_bytes.map(bytes)));
        nodes.push(row);
    }
    out += &(aligned(&volumes, colour) + &aligned(&nodes, colour));
    out.extend(
        top.nodes
            .iter()
            .flat_map(|n| &n.error)
            .map(|why| format!("  {why}\n")),
    );
    out + &format!("\n{}\n", conclusion(top))
}

fn conclusion(top: &Top) -> String {
    let (primary, wait) = match (&top.primary, &top.waits_for) {
        (None, _) => return "no Primary reports its requests; run replctl status --all".to_owned(),
        (_, None) => return "no write waits".to_owned(),
        (Some(primary), Some(wait)) => (primary, wait),
    };
    let node = &wait.node;
    let part = match wait.part {
        Part::Disk => format!("the journal's disk on {node}"),
        Part::Stores => format!("the stores' disk on {node}, which cannot keep up with them"),
        Part::Link => format!("the link from {primary} to {node}"),
        Part::Peer => format!("the disk or link of {node}"),
        Part::Quorum => "a majority of the nodes; run replctl status --all".to_owned(),
        Part::Hold => format!("replctl resume-io on {node}"),
    };
    match wait.latency_ms {
        Some(ms) if ms < SLOW_MS && wait.part != Part::Stores => {
            format!("a commit takes {}; its slowest part is {part}", latency(ms))
        }
        Some(ms) => format!("writes wait for {part} ({})", latency(ms)),
        None => format!("writes wait for {part}"),
    }
}

fn rate(rate: &Rate) -> [Cell; 3] {
    [
        plain(number(rate.requests_per_second)),
        plain(bytes(rate.bytes_per_second)),
        or_dash(rate.latency_ms.map(latency)),
    ]
}

fn or_dash(text: Option<String>) -> Cell {
    plain(text.as_deref().unwrap_or("-"))
}

/// Formats a number with decimals only while it is small.
pub fn number(value: f64) -> String {
    let scale = match value {
        ..1.0 => 100.0,
        ..10.0 => 10.0,
        _ => 1.0,
    };
    ((value * scale).round() / scale).to_string()
}

/// Formats a time that is given in milliseconds.
pub fn latency(ms: f64) -> String {
    match ms {
        ..1000.0 => format!("{} ms", number(ms)),
        _ => format!("{} s", number(ms / 1000.0)),
    }
}
