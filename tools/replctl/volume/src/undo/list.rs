//! `replctl undo`: lists the range, gaps and marks of every node, or all points of this one.

use std::collections::BTreeMap;
use std::fmt::Write;

use repl_base::Failure;
use repl_base::nodes::queries::ask_each;
use repl_base::ui::output::{counted, print, readable, to_json};
use repl_base::ui::table;
use repl_base::ui::when::Clock;
use repl_cluster::admin::points::{Entry, Listing, Mark, Offer, Period, entries};
use repl_cluster::admin::{AdminError, ExitCode, SilenceKind};
use repl_cluster::config::{Config, Node, size};
use repl_cluster::host::shell::quoted;
use replicator::meta::bookmark::UnixMs;
use serde::Serialize;
use serde_json::json;

use super::{local, others};

/// The options of `replctl undo`.
#[derive(Debug, clap::Args)]
pub struct ListArgs {
    /// List every point of this node, oldest first
    #[arg(long)]
    points: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// A node's name, with its points.
#[derive(Debug, Serialize)]
pub struct Row {
    pub node: String,
    #[serde(flatten)]
    pub offer: Offer,
}

/// Runs the verb.
pub fn run(config: &Config, me: &Node, args: &ListArgs) -> Result<(), Failure> {
    let (clock, resource) = (Clock::system(), &config.resource);
    if args.points {
        let points = entries(&local::open(config, me)?.1);
        let text = if args.json {
            to_json(
                &json!({ "resource": resource, "node": me.name, "points": points }),
                true,
            )? + "\n"
        } else {
            point_lines(&points, &clock)
        };
        return print(&text).map(drop);
    }
    let rows = ask_each(&config.nodes, |node| row(config, me, node));
    print(&if args.json {
        to_json(&json!({ "resource": resource, "nodes": rows }), true)? + "\n"
    } else {
        readable(node_lines(&rows, &clock)) + &mark_lines(&rows, &clock) + &hint(config, &rows)
    })?;
    if rows
        .iter()
        .all(|row| matches!(row.offer, Offer::Unknown { .. } | Offer::Witness))
    {
        let text = "no data node has listed its points; run replctl status --all";
        return Err(AdminError::new(ExitCode::Unreachable, text).into());
    }
    Ok(())
}

fn row(config: &Config, me: &Node, node: &Node) -> Row {
    let offer = others::offer(config, me, node).unwrap_or_else(|silence| {
        if node.name != me.name || silence.kind != SilenceKind::NotListening {
            return Offer::Unknown {
                reason: silence.why,
            };
        }
        match local::open(config, me) {
            Ok((_, catalogue)) => Offer::Stopped(Listing::of(&catalogue)),
            Err(_) if config.undo_file(me).is_none() => Offer::Off,
            Err(failure) => Offer::Unknown {
                reason: failure.line(),
            },
        }
    });
    let node = node.name.clone();
    Row { node, offer }
}

/// Returns each listed mark with the nodes that list it, oldest first.
pub fn marks(rows: &[Row]) -> BTreeMap<&Mark, Vec<&str>> {
    let mut marks = BTreeMap::<_, Vec<_>>::new();
    for row in rows {
        for mark in row
            .offer
            .listing()
            .iter()
            .flat_map(|listing| &listing.marks)
        {
            marks.entry(mark).or_default().push(row.node.as_str());
        }
    }
    marks
}

/// Returns a note if the listing leaves anything out.
pub fn omissions(listing: &Listing) -> Option<String> {
    let counts = [
        (listing.omitted_marks, "mark"),
        (listing.omitted_gaps, "gap"),
    ];
    let parts = counts.iter().filter(|(count, _)| *count > 0);
    let parts =
        Vec::from_iter(parts.map(|(count, noun)| counted(*count as u64, &format!("older {noun}"))));
    (!parts.is_empty()).then(|| {
        format!(
            "{}: run replctl undo --points on that node",
            parts.join(" and ")
        )
    })
}

/// Returns the command that attaches a point of the first volume.
pub fn attach_command(config: &Config, at: &str) -> String {
    let volume = config
        .volumes
        .first()
        .map_or("VOLUME", |volume| &volume.name);
    // The live volumes usually have the first devices.
    let device = config.volumes.len();
    format!(
        "replctl attach {} /dev/nbd{device} --at {}",
        quoted(volume),
        quoted(at)
    )
}

fn node_lines(rows: &[Row], clock: &Clock) -> String {
    let period = |period: Period| {
        let [from, to] = [period.from_ms, period.to_ms].map(|ms| clock.exact(UnixMs(ms)));
        format!("{from} to {to}")
    };
    let mut out = String::new();
    for Row { node, offer } in rows {
        let listing = match offer.listing() {
            Ok(listing) => listing,
            Err(reason) => {
                let _ = writeln!(out, "{node}  {reason}");
                continue;
            }
        };
        let note = match offer {
            Offer::Stopped(_) => "  repld is stopped, but its points can be attached",
            _ => "",
        };
        let _ = writeln!(out, "{node}{note}");
        for (name, ring) in [("recent", listing.recent), ("hourly", listing.hourly)] {
            let room = ring
                .room
                .map(|room| format!(" in {} of {}", size::text(room.used), size::text(room.size)));
            let room = room.unwrap_or_default();
            let _ = writeln!(out, "  {name}  {}{room}", counted(ring.points, "point"));
            if let Some(range) = ring.range {
                let _ = writeln!(out, "          {}", period(range));
            }
        }
        for gap in &listing.gaps {
            let _ = writeln!(out, "  gap     {}", period(*gap));
        }
        if let Some(note) = omissions(listing) {
            let _ = writeln!(out, "  more    {note}");
        }
    }
    out
}

/// A mark's name ends its line, so that its width and its text direction affect no other column.
fn mark_lines(rows: &[Row], clock: &Clock) -> String {
    let marks = marks(rows);
    if marks.is_empty() {
        return String::new();
    }
    let lines = table::lines(marks.into_iter().map(|(mark, nodes)| {
        let time = clock.exact(UnixMs(mark.time_ms));
        [String::new(), time, nodes.join(","), quoted(&mark.name)]
    }));
    format!("\nmarks\n{}\n", lines.join("\n"))
}

fn hint(config: &Config, rows: &[Row]) -> String {
    if rows.iter().any(|row| row.offer.listing().is_ok()) {
        let command = attach_command(config, "TIME_OR_MARK");
        format!("\nTo look at a point, run this on a node that has it:\n  {command}\n")
    } else if config
        .nodes
        .iter()
        .all(|node| config.undo_file(node).is_none())
    {
        "\nTo turn undo on, add [undo] with a size to the config. Then run:\n  replctl adjust --all\n".into()
    } else {
        String::new()
    }
}

fn point_lines(points: &[Entry], clock: &Clock) -> String {
    let lines = table::lines(points.iter().map(|point| {
        let mark = point
            .mark
            .as_ref()
            .map(|name| format!("  {}", quoted(name)));
        let rest = format!("{}{}", point.ring, mark.unwrap_or_default());
        [
            clock.exact(UnixMs(point.time_ms)),
            point.record.clone(),
            rest,
        ]
    }));
    let mut out = String::new();
    for (index, (point, line)) in points.iter().zip(lines).enumerate() {
        if point.follows_gap && index > 0 {
            out.push_str("gap\n");
        }
        let _ = writeln!(out, "{line}");
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use repl_testing::{Site, assert_contains};

    #[test]
    fn each_node_without_points_has_its_own_reason() {
        let site = Site::new("abw");
        let offers = || {
            ask_each(&site.config.nodes, |node| {
                row(&site.config, site.node(), node).offer
            })
        };
        assert!(matches!(
            offers()[..],
            [Offer::Off, Offer::Unknown { .. }, Offer::Witness]
        ));
    }

    #[test]
    fn a_mark_stands_once_with_its_nodes_and_omitted_marks_are_counted() {
        let row = |node: &str, times: &[u64]| {
            let marks = times.iter().map(|&time_ms| Mark {
                time_ms,
                record: time_ms.to_string(),
                name: "it's $x".into(),
            });
            let listing = Listing {
                marks: marks.collect(),
                omitted_marks: times.len() - 1,
                ..Listing::default()
            };
            Row {
                node: node.into(),
                offer: Offer::Saving(listing),
            }
        };
        let (rows, clock) = ([row("a", &[2]), row("b", &[1, 2])], Clock::system());
        let [first, second] = [1, 2].map(|ms| clock.exact(UnixMs(ms)));
        let name = r"'it'\''s $x'";
        assert_eq!(
            mark_lines(&rows, &clock),
            format!("\nmarks\n  {first}  b    {name}\n  {second}  a,b  {name}\n")
        );
        let text = node_lines(&rows, &clock);
        assert_eq!(text.matches("older").count(), 1);
        assert_contains(&text, &["1 older mark: run replctl undo --points"]);
    }
}
