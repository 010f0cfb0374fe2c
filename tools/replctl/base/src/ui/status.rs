//! Formats the output of `replctl status` as text.
//!
//! Only tables are wrapped. Any other line may have a command, which must stay in one piece.

use repl_cluster::admin::{
    Advice, Code, Connection, DiskState, Health, IntegrityStatus, Judgement, Membership,
    PeerStatus, Problem, Role, Status, VerifyRun, VerifyStatus, WriteLeaseStatus, WriterStatus,
};
use repl_cluster::config::size;

use crate::ui::advice::shown_command;
use crate::ui::output::{is_brief, readable};
use crate::ui::table;

mod all;
mod backup;
mod brief;
mod mounts;
mod paths;
mod served;
#[cfg(test)]
mod tests;
mod top;
mod undo;
mod unused;
pub use all::{Asked, all};
pub use backup::line as backup_line;
pub use brief::brief;
pub use served::drill as drill_line;
pub use top::{latency, number, top};
pub use unused::screen as unused;

#[derive(Clone, Copy)]
enum Colour {
    Plain,
    Good,
    Warn,
    Bad,
}

#[derive(Clone)]
struct Cell {
    text: String,
    colour: Colour,
}

fn cell(text: impl Into<String>, colour: Colour) -> Cell {
    Cell {
        text: text.into(),
        colour,
    }
}

fn plain(text: impl Into<String>) -> Cell {
    cell(text, Colour::Plain)
}

/// Returns the first row of a table. Commas separate the `names`.
fn headings(names: &str) -> Vec<Vec<Cell>> {
    vec![names.split(',').map(plain).collect()]
}

fn paint(cell: &Cell, colour: bool) -> String {
    let code = match cell.colour {
        Colour::Plain => None,
        Colour::Good => Some(32),
        Colour::Warn => Some(33),
        Colour::Bad => Some(31),
    };
    match code.filter(|_| colour) {
        Some(code) => format!("\x1b[{code}m{}\x1b[0m", cell.text),
        None => cell.text.clone(),
    }
}

/// Formats a table, preceded by an empty line. Returns nothing if the table has only its headings.
fn aligned(rows: &[Vec<Cell>], colour: bool) -> String {
    if rows.len() < 2 {
        return String::new();
    }
    let indented = |row: &Vec<Cell>| {
        let cells = row.iter().map(|cell| paint(cell, colour));
        Vec::from_iter([String::new()].into_iter().chain(cells))
    };
    let lines = table::lines(rows.iter().map(indented));
    readable(format!("\n{}\n", lines.join("\n")))
}

/// Formats each cause as a paragraph, with each command on a line of its own.
fn paragraphs(causes: &[Problem], colour: bool) -> String {
    let paragraph = |cause: &Problem| format!("\n{}{}", title(cause), steps(&cause.advice, colour));
    causes.iter().map(paragraph).collect()
}

fn title(cause: &Problem) -> String {
    format!("{} [{}]\n", cause.text, cause.code_name())
}

/// Formats a warning of a plan. Its code leads to `replctl explain`.
#[must_use]
pub fn warning(problem: &Problem) -> String {
    // Before a host is protected, no other screen has these steps.
    let risky = problem.advice.iter().filter(|step| step.loses.is_some());
    format!(
        "Warning: {problem} [{}]\n{}",
        problem.code_name(),
        steps(risky, false)
    )
}

fn steps<'a>(advice: impl IntoIterator<Item = &'a Advice>, colour: bool) -> String {
    let mut out = String::new();
    for step in advice {
        out += &format!("  on {}: {}\n", step.host, step.text);
        if let Some(loses) = &step.loses {
            let warning = cell(format!("THIS CAN LOSE {loses}"), Colour::Bad);
            out += &format!("  {}\n", paint(&warning, colour));
        }
        out.extend(shown_command(step).map(|command| format!("    {command}\n")));
    }
    out
}

/// Formats the first line of a verdict.
fn headline(resource: &str, verdict: &Judgement, colour: bool) -> String {
    if verdict.unused.is_some() && is_brief() {
        return format!("{resource} is not in use: {}\n", verdict.outlook);
    }
    let state = match verdict.health {
        _ if verdict.is_locked_out => cell("unknown here", Colour::Bad),
        state if verdict.is_split() => cell(state.as_str(), Colour::Bad),
        state => health(state),
    };
    format!(
        "{resource} is {}: {}\n",
        paint(&state, colour),
        verdict.summary
    )
}

fn health(health: Health) -> Cell {
    cell(
        health.as_str(),
        match health {
            Health::Ok => Colour::Good,
            Health::Degraded => Colour::Warn,
            Health::Down => Colour::Bad,
        },
    )
}

fn role(role: Role) -> Cell {
    cell(
        role.as_str(),
        match role {
            Role::Primary => Colour::Good,
            _ => Colour::Plain,
        },
    )
}

/// Formats one node's status as a summary with tables of volumes and peers.
pub fn table(status: &Status, causes: &[Problem], colour: bool) -> String {
    let mut out = format!(
        "{} on {}: {}, {}\n",
        status.resource,
        status.node,
        status.role,
        paint(&health(status.health), colour)
    );
    if !causes.is_empty() {
        out += &(paragraphs(causes, colour) + "\n");
    }
    for notice in status.notices_beside(causes) {
        let notice = cell(notice, Colour::Warn);
        out.push_str(&format!("  {}\n", paint(&notice, colour)));
    }

    let mut facts = Vec::new();
    facts.push(match (&status.primary, status.epoch) {
        (Some(primary), epoch) => format!("primary {primary}, epoch {epoch}"),
        (None, 0) => "never promoted".to_owned(),
        (None, epoch) => format!("no known Primary, epoch {epoch}"),
    });
    facts.push(match status.quorum {
        Some(true) => "quorum".to_owned(),
        Some(false) => "NO QUORUM".to_owned(),
        None => "quorum unknown".to_owned(),
    });
    if status.suspended.as_str() != "no" {
        facts.push(format!("I/O SUSPENDED ({})", status.suspended));
    }
    if status.fenced == Some(true) {
        facts.push("FENCED".to_owned());
    }
    if let Some(restart) = &status.restart {
        let (node, left_s) = (&restart.node, restart.left_ms.div_ceil(1000));
        facts.push(format!("reserved for a restart of {node}, {left_s} s left"));
    }
    out.push_str(&format!("  {}\n", facts.join("; ")));

    let mut facts = Vec::new();
    if let (Some(committed), Some(applied)) = (status.seq.committed, status.seq.applied) {
        let waits = status.seq.unapplied_ms.filter(|ms| *ms >= 1000);
        let waits = waits.map_or(String::new(), |ms| format!(" ({} s behind)", ms / 1000));
        facts.push(format!("committed {committed}, applied {applied}{waits}"));
    }
    if let (Some(total), Some(used)) = (status.limits.journal.size, status.limits.journal.used) {
        facts.push(format!("journal {} of {}", bytes(used), size::text(total)));
    }
    facts.extend(integrity(&status.integrity));
    facts.extend(verify_facts(&status.verify));
    facts.extend(encryption(&status.peers));
    facts.extend(process_faults(status));
    if !facts.is_empty() {
        out.push_str(&format!("  {}\n", facts.join("; ")));
    }
    out.push_str(&served::calls([status]));
    out.push_str(&served::drill([status]));
    out.push_str(&backup::line([status]));

    let mut rows = headings("VOLUME,SIZE,DISK,CLIENTS,URI");
    rows.extend(status.volumes.iter().map(|volume| {
        vec![
            plain(&volume.name),
            plain(size::text(volume.size)),
            disk(volume.disk_state),
            plain(unknown(volume.nbd_clients)),
            plain(&volume.uri),
        ]
    }));
    let mut peers = headings("PEER,ROLE,CONNECTION,REPLICATION,DISK,BEHIND,SYNC");
    peers.extend(status.peers.iter().map(|peer| {
        vec![
            plain(&peer.name),
            role(peer.role),
            cell(
                peer.connection.as_str(),
                match peer.connection {
                    Connection::Connected => Colour::Good,
                    Connection::Connecting => Colour::Warn,
                    Connection::StandAlone => Colour::Bad,
                },
            ),
            plain(peer.replication.as_str()),
            disk(peer.disk_state),
            plain(unknown(peer.behind_bytes.map(bytes))),
            plain(unknown(peer.sync_percent.map(|p| format!("{p:.1}%")))),
        ]
    }));
    out.push_str(&aligned(&rows, colour));
    out.push_str(&mounts::table([status], colour));
    out.push_str(&undo::table([status], colour));
    out.push_str(&paths::table([status], colour));
    out.push_str(&aligned(&peers, colour));
    out.extend(status.verify.running.as_ref().and_then(verification));
    for peer in &status.peers {
        let what = format!("{}: {}", peer.name, peer.replication);
        out.extend(resync(&what, peer));
        let outside = match peer.membership {
            None | Some(Membership::Member) => None,
            Some(Membership::Dropped) => {
                Some("dropped: it rejoins the quorum automatically when it has caught up")
            }
            Some(Membership::Joining) => Some("joining: it becomes a member when it has caught up"),
            Some(Membership::Out) => Some("not a member"),
        };
        let fenced = (peer.fenced == Some(true)).then_some("fenced");
        let is_told = causes
            .iter()
            .any(|c| c.is(Code::NotConnected) && c.is_of(&peer.name));
        let reason = peer.connection_reason.as_deref().filter(|_| !is_told);
        for text in [outside, fenced, reason].into_iter().flatten() {
            out.push_str(&format!("  {}: {text}\n", peer.name));
        }
    }
    out.extend(status.write_leases.iter().map(write_lease));
    out.extend(status.writers.iter().map(writer));
    let mut in_use = status.volumes.iter().filter(|v| v.nbd_clients > Some(0));
    if in_use.any(|v| status.writers.iter().all(|w| w.volume != v.name)) {
        out.push_str(
            "  clients: detach a volume before you restore a backup to it, or cached writes will \
             damage it\n",
        );
    }
    out
}

fn process_faults(status: &Status) -> impl Iterator<Item = String> {
    let unlocked = (status.memory_locked == Some(false)).then(|| "MEMORY NOT LOCKED".to_owned());
    let stall = status.last_progress_ms.filter(|ms| *ms >= 1000);
    unlocked
        .into_iter()
        .chain(stall.map(|ms| format!("DATA THREAD STALLED for {} s", ms / 1000)))
}

fn write_lease(lease: &WriteLeaseStatus) -> String {
    let owner = lease.owner.as_deref().unwrap_or("a removed node");
    let state = match lease.connected {
        Some(true) => ", connected",
        Some(false) => ", not connected",
        None => "",
    };
    let (volume, number) = (&lease.volume, lease.number);
    let purpose = if lease.rewinding { " for a rewind" } else { "" };
    format!("  {volume}: write lease {number} of {owner}{purpose}{state}\n")
}

/// Names each writer that keeps another client read-only.
fn contested_writers<'a>(reports: impl Iterator<Item = &'a Status>) -> String {
    let writers = reports.flat_map(|report| &report.writers);
    let contested = writers.filter(|writer| writer.read_only_client.is_some());
    contested.map(writer).collect()
}

fn writer(status: &WriterStatus) -> String {
    let others = match &status.read_only_client {
        Some(client) => format!("{client} got read-only access"),
        None => "other clients are read-only".to_owned(),
    };
    format!(
        "  {}: {} is the writer, so {others}\n",
        status.volume, status.writer
    )
}

/// Draws a progress bar that is `percent` full.
fn bar(percent: f64) -> String {
    const CELLS: usize = 24;
    let filled = (1..=CELLS)
        .take_while(|&n| percent * CELLS as f64 >= n as f64 * 100.0)
        .count();
    format!("[{}{}]", "#".repeat(filled), ".".repeat(CELLS - filled))
}

/// Formats the progress of a verification, if this node runs it.
fn verification(run: &VerifyRun) -> Option<String> {
    let (percent, left) = (run.percent?, run.left_bytes?);
    Some(format!(
        "  verify {} {percent:.1}%, {} left\n",
        bar(percent),
        bytes(left)
    ))
}

/// Formats the progress of a resync with this peer, if one is running.
fn resync(what: &str, peer: &PeerStatus) -> Option<String> {
    let left = peer.sync_left_bytes?;
    let percent = peer.sync_percent.unwrap_or(0.0);
    let rate = peer
        .sync_bytes_per_second
        .map_or_else(String::new, |rate| format!(", {} per second", bytes(rate)));
    let time = peer.sync_seconds_left.map_or_else(String::new, |s| {
        format!(", {}:{:02}:{:02} to go", s / 3600, s / 60 % 60, s % 60)
    });
    Some(format!(
        "  {what} {} {percent:.1}%, {} left{rate}{time}\n",
        bar(percent),
        bytes(left)
    ))
}

/// Summarizes which peer connections are encrypted. Returns `None` without connections.
fn encryption(peers: &[PeerStatus]) -> Option<String> {
    let such = |encrypted| {
        let peers = peers.iter().filter(move |p| p.encrypted == Some(encrypted));
        peers.map(|peer| peer.name.as_str()).collect::<Vec<_>>()
    };
    match such(false).as_slice() {
        [] if such(true).is_empty() => None,
        [] => Some("all connections are encrypted".to_owned()),
        clear => Some(format!("not encrypted: {}", clear.join(", "))),
    }
}

/// Lists the counts of bad blocks, lost blocks and lost checksums that are not zero.
fn integrity(found: &IntegrityStatus) -> Vec<String> {
    let mut facts = Vec::new();
    let count = |count: Option<u64>| count.unwrap_or(0);
    let bad = count(found.bad_blocks);
    if bad > 0 {
        let repaired = count(found.repaired_blocks);
        facts.push(format!("BAD BLOCKS {bad}, {repaired} of them repaired"));
    }
    let lost = count(found.lost_blocks);
    if lost > 0 {
        facts.push(format!("LOST BLOCKS {lost}"));
    }
    let pages = found.sums_pages_lost.unwrap_or(0);
    if pages > 0 {
        facts.push(format!("CHECKSUMS LOST ({pages} pages)"));
    }
    facts
}

fn disk(state: DiskState) -> Cell {
    cell(
        state.as_str(),
        match state {
            DiskState::UpToDate => Colour::Good,
            DiskState::Inconsistent | DiskState::Failed => Colour::Bad,
            DiskState::Outdated | DiskState::Consistent => Colour::Warn,
            DiskState::DUnknown | DiskState::Diskless => Colour::Plain,
        },
    )
}

fn unknown<T: ToString>(value: Option<T>) -> String {
    value.map_or_else(|| "?".to_owned(), |value| value.to_string())
}

/// Formats a size with a binary unit and at most one decimal.
pub fn bytes(count: u64) -> String {
    size::text(count)
}

/// Returns the phrases for `replctl status` about the running and the last verification.
pub fn verify_facts(verify: &VerifyStatus) -> Vec<String> {
    let mut facts = Vec::new();
    if let Some(run) = &verify.running {
        // The progress bar is on a separate line.
        facts.push(format!("{} is verifying", run.by));
    }
    match (&verify.last, &verify.last_clean) {
        (Some(last), _) if last.counts.left_blocks > 0 => {
            let (blocks, ended) = (last.counts.left_blocks, &last.ended);
            facts.push(format!("VERIFY: {blocks} BLOCKS NOT REPAIRED at {ended}"));
        }
        (_, Some(at)) => facts.push(format!("verified clean at {at}")),
        (Some(last), None) => facts.push(format!("partly verified at {}", last.ended)),
        (None, None) => {}
    }
    facts
}
