//! `replctl verify`: starts a verification, shows its progress, and prints the result.

mod lost;

use std::time::{Duration, Instant};

use indicatif::ProgressBar;
use repl_base::Failure;
use repl_base::nodes::send::report_in;
use repl_base::ui::bar;
use repl_base::ui::output::{counted, print, to_json};
use repl_cluster::admin::client::Client;
use repl_cluster::admin::protocol::{Request, Response};
use repl_cluster::admin::{
    Connection, DiskState, FindingKind, Membership, PeerStatus, Role, Status, VerifyResult,
    VerifyRun, VolumeStatus,
};
use repl_cluster::config::{Node, size};

/// The interval between status requests.
const PAUSE: Duration = Duration::from_millis(200);

/// How long a node that is behind gets to catch up before the refusal is passed on.
const CATCH_UP: Duration = Duration::from_secs(10);

/// How long the daemon's data thread may stand still before the command gives up.
const STALL_MS: u64 = 30_000;

/// The options of `replctl verify`.
pub(crate) struct Options {
    pub(crate) repair: bool,
    pub(crate) bytes_per_second: u64,
    pub(crate) json: bool,
    /// Whether to succeed without verifying if this node is not Primary.
    pub(crate) if_primary: bool,
}

/// Starts a verification and waits for it to end. Fails unless the result is clean.
pub(crate) fn verify(node: &Node, options: &Options) -> Result<(), Failure> {
    if options.if_primary && status(&mut Client::connect_to(node)?)?.role != Role::Primary {
        return Ok(());
    }
    run(node, options)?.into_result(options)
}

/// Verifies, and zeroes the lost blocks until a verification finds no more that can be zeroed. The
/// last verification ends the alarm on all nodes.
pub(crate) fn zero_lost(
    node: &Node,
    options: &Options,
    confirm: &dyn Fn(&str) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let first = status(&mut Client::connect_to(node)?)?;
    if first.role != Role::Primary {
        let primary = first.primary.as_deref().unwrap_or("a promoted node");
        bail!("only the Primary can zero lost blocks: run this command on {primary}");
    }
    let mut outcome = run(node, options)?;
    while let Some(report) = lost::zero(node, &outcome.losses, confirm)? {
        print(&report)?;
        let before = std::mem::replace(&mut outcome, run(node, options)?);
        if outcome.result.counts.lost_blocks >= before.result.counts.lost_blocks {
            bail!("zeroes did not reduce the lost blocks: the disks keep failing, so replace them");
        }
    }
    outcome.into_result(options)
}

/// A verification that has ended.
struct Outcome {
    result: VerifyResult,
    losses: Vec<lost::Loss>,
    /// The result of [`unfit_peers`] at the end.
    unfit: Vec<String>,
}

impl Outcome {
    fn into_result(self, options: &Options) -> Result<(), Failure> {
        let result = &self.result;
        if result.clean {
            return Ok(());
        }
        let mut reasons = vec![match result.counts.lost_blocks {
            lost if lost > 0 && result.finished => format!(
                "no node has a good copy of {}: {}",
                counted(lost, "block"),
                lost::next_step(&self.losses)
            ),
            _ => failure_reason(result, options.repair),
        }];
        if !result.missed.is_empty() {
            reasons.extend(self.unfit);
        }
        Err(Failure::Failed(reasons.join("; ")))
    }
}

/// Runs one verification, and prints its result.
fn run(node: &Node, options: &Options) -> Result<Outcome, Failure> {
    let first = status(&mut Client::connect_to(node)?)?;
    let mut client = begin(node, options)?;
    for reason in unfit_peers(&first) {
        eprintln!("replctl: {reason}; verify waits 10 s for it after the other nodes are compared");
    }
    let bar = bar::bytes(0, "verify");
    let last = loop {
        let status = status(&mut client)?;
        // The status shows the run before the request is answered, so no run means that it has
        // ended.
        match status
            .verify
            .running
            .as_ref()
            .filter(|run| run.counts.is_some())
        {
            Some(run) => show(&bar, run),
            None => break status,
        }
        if status.last_progress_ms > Some(STALL_MS) {
            bail!(
                "the verification is stuck, because the data thread of repld has not moved for {} \
                 s; a disk may hang, see replctl status",
                STALL_MS / 1000
            );
        }
        std::thread::sleep(PAUSE);
    };
    bar.finish_and_clear();
    let result = last.verify.last.clone().ok_or(Failure::UnexpectedAnswer)?;
    if options.json {
        print(&(to_json(&result, true)? + "\n"))?;
    } else {
        print(&format_result(&result, options.repair))?;
    }
    let losses = lost::examine(node, &last, &result.lost);
    if !losses.is_empty() && !options.json {
        print(&lost::format(&losses, result.counts.lost_blocks))?;
    }
    Ok(Outcome {
        result,
        losses,
        unfit: unfit_peers(&last),
    })
}

/// Starts a verification. A node that has just started may need a moment to catch up first.
fn begin(node: &Node, options: &Options) -> Result<Client, Failure> {
    let request = Request::Verify {
        repair: options.repair,
        bytes_per_second: options.bytes_per_second,
    };
    let began = Instant::now();
    loop {
        let mut client = Client::connect_to(node)?;
        let before = status(&mut client)?;
        let is_behind = |v: &VolumeStatus| {
            matches!(v.disk_state, DiskState::Outdated | DiskState::Inconsistent)
        };
        let may_catch_up =
            before.volumes.iter().any(is_behind) && before.strange_stores != Some(true);
        match client.request(&request)? {
            Response::Done { .. } => return Ok(client),
            Response::Error(_) if may_catch_up && began.elapsed() < CATCH_UP => {}
            other => return Err(Failure::of(other)),
        }
        std::thread::sleep(PAUSE);
    }
}

/// Returns one sentence for each data node that should be compared but cannot be at present.
fn unfit_peers(status: &Status) -> Vec<String> {
    let peers = status.peers.iter();
    let peers = peers.filter(|p| p.role != Role::Witness && p.membership != Some(Membership::Out));
    let reason = |peer: &PeerStatus| {
        let state = match (peer.connection, peer.disk_state) {
            (Connection::Connected, DiskState::Inconsistent | DiskState::Outdated) => {
                peer.disk_state.as_str()
            }
            (Connection::Connected, _) => return None,
            _ => "not connected",
        };
        Some(format!("{} is {state}", peer.name))
    };
    peers.filter_map(reason).collect()
}

fn status(client: &mut Client) -> Result<Status, Failure> {
    report_in(client.request(&Request::Status)?)
}

/// Updates the progress bar.
fn show(bar: &ProgressBar, run: &VerifyRun) {
    let (Some(left), Some(counts)) = (run.left_bytes, run.counts) else {
        return;
    };
    let found = counts.bad_blocks + counts.differing_blocks;
    bar.set_message(format!("verify, {found} found"));
    bar.set_length(counts.bytes + left);
    bar.set_position(counts.bytes);
}

/// Formats the result as text.
fn format_result(result: &VerifyResult, repair: bool) -> String {
    let counts = &result.counts;
    let share = match counts.bytes {
        // `bytes` counts only data that all nodes compared, so it is 0 if a node was absent.
        0 => String::new(),
        bytes => format!(
            " ({:.4} %)",
            counts.wire_bytes as f64 / bytes as f64 * 100.0
        ),
    };
    let mut out = format!(
        "compared {}, {} bytes{share} over the wire\n",
        size::text(counts.bytes),
        counts.wire_bytes
    );
    out.push_str(&format!(
        "bad blocks {}, differing blocks {}, {} {}\n",
        counts.bad_blocks,
        counts.differing_blocks,
        counts.left_blocks,
        if repair {
            "could not be repaired"
        } else {
            "not repaired"
        }
    ));
    for finding in &result.findings {
        let what = match FindingKind::from_word(&finding.kind) {
            Some(FindingKind::Bad) => "is bad in the store",
            Some(FindingKind::Differs) => "differs from the correct copy",
            _ => "has no checksum",
        };
        out.push_str(&format!(
            "  {}: block {} (byte {}) of volume {} {what}\n",
            finding.node,
            finding.block,
            finding.block * 4096,
            finding.volume
        ));
    }
    let found = counts.bad_blocks + counts.differing_blocks;
    if found > result.findings.len() as u64 {
        out.push_str("  and more\n");
    }
    if !result.missed.is_empty() {
        out.push_str(&format!(
            "not fully compared: {}\n",
            result.missed.join(", ")
        ));
    }
    if result.clean {
        out.push_str("all copies are intact and identical\n");
    }
    out
}

/// Explains why the result is not clean, and gives the next step.
fn failure_reason(result: &VerifyResult, repair: bool) -> String {
    if !result.finished {
        return "the verification was stopped before it finished: run it again".to_owned();
    }
    if result.counts.left_blocks > 0 {
        let blocks = counted(result.counts.left_blocks, "block");
        return if repair {
            format!("{blocks} could not be repaired: no good copy was reachable; see repld's log")
        } else {
            format!("damage or differences in {blocks}: run replctl verify --repair")
        };
    }
    format!(
        "the copy on {} was not fully compared: run replctl status there, and verify again when it is UpToDate",
        result.missed.join(", ")
    )
}

#[cfg(test)]
mod tests {
    use repl_cluster::admin::VerifyCounts;

    use repl_cluster::admin::VerifyStatus;

    use super::*;
    use repl_testing::{Site, assert_contains, verified};

    #[test]
    fn the_wire_percentage_is_omitted_if_nothing_was_compared() {
        let mut result = VerifyResult {
            ended: String::new(),
            by: String::new(),
            finished: true,
            clean: false,
            missed: Vec::new(),
            counts: VerifyCounts::default(),
            findings: Vec::new(),
            lost: Vec::new(),
        };
        result.counts.wire_bytes = 1000;
        let text = format_result(&result, false);
        assert_contains(&text, &["compared 0 B, 1000 bytes over the wire"]);
        result.counts.bytes = 100_000;
        let text = format_result(&result, false);
        assert_contains(&text, &["1000 bytes (1.0000 %) over the wire"]);
    }

    #[test]
    fn only_data_nodes_of_the_cluster_are_waited_for() {
        let mut status = repl_testing::example_status();
        assert_eq!(unfit_peers(&status), ["pbx-c is not connected"]);
        for state in [DiskState::Outdated, DiskState::Inconsistent] {
            status.peers[0].disk_state = state;
            assert_eq!(unfit_peers(&status)[0], format!("pbx-b is {state}"));
        }
        status.peers[0].membership = Some(Membership::Out);
        status.peers[1].role = Role::Witness;
        assert!(unfit_peers(&status).is_empty());
    }

    #[test]
    fn unrepaired_blocks_come_before_an_older_clean_result() {
        for (left_blocks, clean, fact) in [
            (1, true, "VERIFY: 1 BLOCKS"),
            (0, true, "verified clean at noon"),
            (0, false, "partly verified"),
        ] {
            let status = VerifyStatus {
                last: Some(verified(left_blocks)),
                last_clean: clean.then(|| "noon".into()),
                ..VerifyStatus::default()
            };
            assert!(
                repl_base::ui::status::verify_facts(&status)[0].starts_with(fact),
                "{fact}"
            );
        }
    }

    #[test]
    fn the_list_of_findings_says_when_it_is_incomplete() {
        let mut result = verified(1);
        result.findings.push(repl_cluster::admin::VerifyFinding {
            node: "pbx-b".into(),
            volume: "db".into(),
            block: 3,
            kind: FindingKind::Bad.as_str().into(),
        });
        for (bad, differing, has_more) in [(1, 0, false), (0, 1, false), (1, 1, true)] {
            (result.counts.bad_blocks, result.counts.differing_blocks) = (bad, differing);
            let text = format_result(&result, false);
            assert_contains(&text, &["pbx-b: block 3 (byte 12288) of volume db is bad"]);
            assert_eq!(text.contains("and more"), has_more, "{text}");
            assert!(
                !text.contains("intact") && !text.contains("not fully"),
                "{text}"
            );
        }
    }

    #[test]
    fn a_failure_names_the_first_of_a_stop_damage_and_a_missed_node() {
        for (finished, left_blocks, repair, words) in [
            (false, 1, false, "was stopped"),
            (true, 1, false, "in 1 block: run"),
            (true, 2, true, "2 blocks could not"),
            (true, 0, true, "not fully compared"),
        ] {
            let reason = failure_reason(
                &VerifyResult {
                    finished,
                    ..verified(left_blocks)
                },
                repair,
            );
            assert_contains(&reason, &[words]);
        }
    }

    #[test]
    fn the_bar_covers_the_compared_and_the_remaining_bytes() {
        let counts = Some(VerifyCounts {
            bytes: 30,
            bad_blocks: 1,
            differing_blocks: 2,
            ..VerifyCounts::default()
        });
        let bar = ProgressBar::hidden();
        show(
            &bar,
            &VerifyRun {
                by: String::new(),
                counts,
                left_bytes: Some(70),
                percent: None,
            },
        );
        assert_eq!(
            (bar.position(), bar.length(), &*bar.message()),
            (30, Some(100), "verify, 3 found")
        );
    }

    #[test]
    fn a_timer_verifies_only_on_the_primary_and_absent_peers_explain_only_missed_copies() {
        let site = Site::new("a");
        let repld = site.mock_repld();
        let run = |if_primary| {
            verify(
                site.node(),
                &Options {
                    repair: false,
                    bytes_per_second: 0,
                    json: false,
                    if_primary,
                },
            )
        };
        repld.change(|r| r.verify.last = Some(verified(1)));
        assert!(!run(true).unwrap_err().line().contains("pbx-c"));
        repld.change(|r| {
            r.role = Role::Secondary;
            r.verify.last.as_mut().unwrap().missed.push("pbx-c".into());
        });
        run(true).unwrap();
        assert!(
            run(false)
                .unwrap_err()
                .line()
                .ends_with("pbx-c is not connected")
        );
        assert_eq!(repld.take_commands().len(), 2);
    }
}
