//! Simulates power cuts on the writes that the real data path made.
//!
//! The tests check P1, P2 and P3, that the stores' checksums are correct (P6), and that recovery
//! never mistakes a power cut for damage.
//!
//! Three nodes with real files and io_uring run a mixed load, with partitions, promotions and
//! demotions. Each node records an I/O trace (the reactor's feature `record`): its disk operations,
//! their completions, and its replies to clients and peers.
//!
//! The test then replays the traces offline, as dm-log-writes does. It cuts the power wherever
//! something became durable, and at random points between. Each resulting disk image is given to
//! the recovery code. The expected state is derived from the traces alone.
//!
//! | module | job |
//! |---|---|
//! | `cluster`, `load` | run the nodes and clients that are recorded |
//! | `trace` | parses a trace |
//! | `media` | models what a disk may hold after a cut |
//! | `walk` | tracks what one node has made durable and has reported |
//! | `truth` | derives the cluster's log and the acknowledged writes |
//! | `judge` | checks a disk image |
//! | `second_cut` | cuts the power again during recovery |
//!
//! A run makes a sixth of the cuts, unless `SWEEP` is `all`. These variables change it:
//!
//! - `REPLICATOR_POWER_FACTOR=N` makes the run N times as thorough.
//! - `REPLICATOR_POWER_TAPES=DIR` checks the traces that an earlier failure left.
//! - `REPLICATOR_POWER_SEED=N` repeats the cuts of that failure. The default is `TEST_SEED`.

mod cluster;
mod judge;
mod load;
mod media;
mod second_cut;
mod trace;
mod truth;
mod walk;

use std::ops::AddAssign;
use std::path::Path;
use std::time::Instant;

use data_path::reactor::record::io_trace::Part;
use integration::{Rng, test_seed};
use replicator::types::VolumeId;

use crate::cluster::{Cluster, NODES, VOLUMES, tape};
use crate::judge::{Verdict, judge};
use crate::load::Load;
use crate::media::Fate;
use crate::trace::{Moment, OpId, Step, Trace, Work};
use crate::truth::Truth;
use crate::walk::Walk;

const MIB: u64 = 1 << 20;

/// The check of a node stops after this many findings.
const FINDINGS_MAX: usize = 5;

/// One in this many images is booted and gets a second power cut.
const SECOND_CUT_EVERY: u64 = 8;

fn number(variable: &str, otherwise: u64) -> u64 {
    std::env::var(variable).map_or(otherwise, |text| text.parse().expect("a number"))
}

/// Records the long run. The journal wraps several times on every node, and each node is Primary
/// once.
fn record(dir: &Path, seed: u64, factor: u64) {
    let mut cluster = Cluster::start(dir);
    cluster.promote(0);
    let load = Load::start(&cluster, 0, seed);
    load.wait(12 * MIB * factor);
    // A Secondary misses records and catches up from the journal, under load.
    cluster.cut(0, 2);
    load.wait(14 * MIB * factor);
    cluster.join(0, 2);
    cluster.wait_caught_up(2, 0);
    load.wait(24 * MIB * factor);

    // The Primary is cut off under load. The records that it journals alone are truncated when it
    // returns.
    let alone = cluster.isolate_under_load(0, seed + 3);
    cluster.promote(1);
    let second = Load::start(&cluster, 1, seed + 1);
    second.wait(2 * MIB);
    load.halt();
    alone.halt();
    for other in [1, 2] {
        cluster.cut(0, other);
        cluster.join(0, other);
    }
    cluster.wait_caught_up(0, 1);
    load.finish();
    alone.finish();
    second.wait(10 * MIB * factor);

    // Demote under load, and promote the third node.
    second.halt();
    cluster.demote(1);
    second.finish();
    cluster.wait(2, "it knows of the demotion", |s| s.view.primary.is_none());
    cluster.promote(2);
    let third = Load::start(&cluster, 2, seed + 2);
    third.wait(8 * MIB * factor);
    third.finish();
    cluster.stop(2);
}

/// Records a short run, for the test that injects disk faults.
fn record_short_run(dir: &Path) {
    let cluster = Cluster::start(dir);
    cluster.promote(0);
    let load = Load::start(&cluster, 0, 1);
    load.wait(6 * MIB);
    load.finish();
    cluster.stop(0);
}

fn read(dir: &Path) -> Vec<Trace> {
    (0..NODES)
        .map(|node| Trace::read(&tape(dir, node)))
        .collect()
}

/// A disk fault that is injected into the replay, to show that the checks detect it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fault {
    None,
    /// Writes with RWF_DSYNC are not durable.
    DurableWritesIgnored,
    /// Flushes of stores do nothing.
    FlushesIgnored,
    /// Flushes of the checksum table do nothing.
    SumsFlushesIgnored,
    /// One journal write reports success and is lost.
    WriteLost,
}

#[derive(Clone, Copy, Debug)]
struct Plan {
    seed: u64,
    /// The power is cut at one in this many points where something became durable.
    one_in: u64,
    /// The number of random instants at which all nodes lose power together.
    instants: u64,
    /// The number of different disk images to check at each instant.
    tearings: u64,
    fault: Fault,
}

#[derive(Clone, Copy, Default, Debug)]
struct Counts {
    moments: u64,
    boundaries: u64,
    images: u64,
    /// The number of images that got a second power cut.
    again: u64,
    operations_again: u64,
}

impl AddAssign for Counts {
    fn add_assign(&mut self, more: Self) {
        self.moments += more.moments;
        self.boundaries += more.boundaries;
        self.images += more.images;
        self.again += more.again;
        self.operations_again += more.operations_again;
    }
}

/// The results for one node: the verdicts at each instant, and all violations.
#[derive(Default)]
struct Found {
    counts: Counts,
    verdicts: Vec<Vec<Verdict>>,
    findings: Vec<String>,
}

/// Makes the power cuts of one node.
struct Cutter<'a> {
    node: usize,
    plan: Plan,
    truth: &'a Truth,
    walk: Walk,
    found: Found,
}

impl Cutter<'_> {
    /// Cuts the power at the current step, and checks one possible disk image.
    fn cut(&mut self, moment: (usize, u64), tearing: u64) -> Option<Verdict> {
        let (index, nanos) = moment;
        let numbers = [self.plan.seed, self.node as u64, index as u64, tearing];
        let mut rng = Rng::from_numbers(&numbers);
        let fate = Fate::draw(&mut rng);
        let torn = self.walk.media.tear(fate, &mut rng);
        self.found.counts.images += 1;
        let mut verdict = judge(self.node, &self.walk, self.truth, nanos);
        if verdict.is_ok() && rng.below(SECOND_CUT_EVERY) == 0 {
            verdict = self
                .cut_again(nanos, &mut rng)
                .map_err(|error| format!("after a second cut: {error}"));
        }
        self.walk.media.restore(torn);
        match verdict {
            Ok(verdict) => Some(verdict),
            Err(error) => {
                let text = format!(
                    "node {}, moment {index}, tearing {tearing} ({fate:?}): {error}",
                    self.node
                );
                self.found.findings.push(text);
                None
            }
        }
    }

    fn cut_again(&mut self, nanos: u64, rng: &mut Rng) -> Result<Verdict, String> {
        let (mut walk, operations) = second_cut::boot_and_run(self.node, &self.walk, rng)?;
        self.found.counts.again += 1;
        self.found.counts.operations_again += operations;
        let fate = Fate::draw(rng);
        let _ = walk.media.tear(fate, rng);
        judge(self.node, &walk, self.truth, nanos)
    }
}

/// Replays a node's trace, and cuts the power at every point that `plan` selects.
fn cut_everywhere(
    node: usize,
    trace: &Trace,
    truth: &Truth,
    plan: Plan,
    instants: &[u64],
) -> Found {
    let mut walk = Walk::created(node);
    match plan.fault {
        Fault::None => {}
        Fault::DurableWritesIgnored => walk.media.ignore_durable_writes(),
        Fault::FlushesIgnored => {
            for volume in (0..).map(VolumeId).take(VOLUMES.len()) {
                walk.media.ignore_flushes(Part::Store(volume));
            }
        }
        Fault::SumsFlushesIgnored => walk.media.ignore_flushes(Part::Sums),
        Fault::WriteLost => walk.lose(some_journal_write(trace)),
    }
    let mut cutter = Cutter {
        node,
        plan,
        truth,
        walk,
        found: Found::default(),
    };
    let mut durable = std::collections::HashSet::new();
    let mut instants = instants.iter().peekable();
    for (index, Moment { nanos, step }) in trace.moments.iter().enumerate() {
        // All nodes lose power at the same instant, so only the steps before that instant count.
        while instants.next_if(|instant| *instant < nanos).is_some() {
            let before = (index, nanos - 1);
            let cuts = (0..plan.tearings).map(|tearing| cutter.cut(before, 1 + tearing));
            let verdicts = cuts.flatten().collect();
            cutter.found.verdicts.push(verdicts);
        }
        cutter.found.counts.moments += 1;
        cutter
            .walk
            .step(step, |_, _| ())
            .expect("the recordings were looked through before");
        let boundary = match step {
            Step::Begin(id, op) => {
                if op.durable {
                    durable.insert(*id);
                }
                false
            }
            Step::End(id, _) => durable.remove(id),
            Step::Acked(_) | Step::Reported(..) => false,
        };
        if boundary {
            cutter.found.counts.boundaries += 1;
            if cutter.found.counts.boundaries % plan.one_in == plan.seed % plan.one_in {
                cutter.cut((index, *nanos), 0);
            }
        }
        if cutter.found.findings.len() >= FINDINGS_MAX {
            break;
        }
    }
    cutter.found
}

fn some_journal_write(trace: &Trace) -> OpId {
    let writes = trace
        .moments
        .iter()
        .filter_map(|moment| match &moment.step {
            Step::Begin(id, op) if op.part == Part::Journal => Some(*id),
            _ => None,
        });
    let writes: Vec<OpId> = writes.collect();
    writes[writes.len() / 2]
}

/// Checks P1 at each instant: for any two nodes, the longer of their logs has every acknowledged
/// write. Returns the number of pairs checked, and the violations.
fn check_majorities(found: &[Found], truth: &Truth, instants: &[u64]) -> (u64, Vec<String>) {
    let (mut pairs, mut findings) = (0, Vec::new());
    for (at, instant) in instants.iter().enumerate() {
        let needed = truth.acknowledged_at(*instant);
        for (a, b) in [(0, 1), (0, 2), (1, 2)] {
            let verdicts = |node: usize| found[node].verdicts.get(at).into_iter().flatten();
            for one in verdicts(a) {
                for other in verdicts(b) {
                    pairs += 1;
                    let longer = if one.tail >= other.tail { one } else { other };
                    if longer.through < needed {
                        findings.push(format!(
                            "instant {at}: nodes {a} and {b} recover to {} and {}, with the log through {}; clients were promised {needed} (P1)",
                            one.tail, other.tail, longer.through
                        ));
                    }
                }
            }
        }
    }
    (pairs, findings)
}

/// Checks all nodes at every power cut that `plan` selects. Returns the violations.
fn judge_recordings(traces: &[Trace], plan: Plan) -> Vec<String> {
    let truth = match Truth::of(traces) {
        Ok(truth) => truth,
        Err(error) => return vec![error],
    };
    let mut all: Vec<u64> = traces
        .iter()
        .flat_map(|trace| trace.moments.iter().map(|moment| moment.nanos))
        .collect();
    all.sort_unstable();
    // Choose only instants that are before the end of every trace.
    let last = traces.iter().filter_map(|s| s.moments.last());
    let last = last.map(|m| m.nanos).min().expect("there are recordings");
    let end = all.partition_point(|nanos| *nanos < last) as u64;
    let mut rng = Rng::new(plan.seed);
    let mut instants: Vec<u64> = (0..plan.instants)
        .map(|_| all[rng.below(end) as usize])
        .collect();
    instants.sort_unstable();
    instants.dedup();
    let found: Vec<Found> = std::thread::scope(|scope| {
        let (truth, instants) = (&truth, &instants);
        let threads: Vec<_> = traces
            .iter()
            .enumerate()
            .map(|(node, trace)| {
                scope.spawn(move || cut_everywhere(node, trace, truth, plan, instants))
            })
            .collect();
        let results = threads.into_iter().map(|thread| thread.join());
        results.map(|found| found.expect("no panic")).collect()
    });
    let mut counts = Counts::default();
    for found in &found {
        counts += found.counts;
    }
    let (pairs, lost) = check_majorities(&found, &truth, &instants);
    println!(
        "{:?}: log through {}, {} batches cut, {} changes acknowledged; {} moments on {NODES} nodes; \
         {} boundaries and {} instants with {} tearings each: {} images; {} of them run and cut again within {} \
         operations; {pairs} pairs of nodes",
        plan.fault,
        truth.tail,
        truth.cut,
        truth.done,
        counts.moments,
        counts.boundaries,
        instants.len(),
        plan.tearings,
        counts.images,
        counts.again,
        counts.operations_again,
    );
    let findings = found.into_iter().flat_map(|found| found.findings);
    findings.chain(lost).collect()
}

fn laps(trace: &Trace) -> u64 {
    let bytes = |moment: &Moment| match &moment.step {
        Step::Begin(_, op) if op.part == Part::Journal => match &op.work {
            Work::Write(bytes) => bytes.len() as u64,
            _ => 0,
        },
        _ => 0,
    };
    trace.moments.iter().map(bytes).sum::<u64>() / cluster::JOURNAL_BYTES
}

#[test]
fn every_power_cut_leaves_a_legal_state() {
    let factor = number("REPLICATOR_POWER_FACTOR", 1);
    let seed = number("REPLICATOR_POWER_SEED", test_seed());
    let left = std::env::var_os("REPLICATOR_POWER_TAPES");
    let dir = tempfile::tempdir().expect("a directory");
    let traces = match &left {
        Some(left) => read(Path::new(left)),
        None => {
            let began = Instant::now();
            record(dir.path(), seed, factor);
            println!("recorded in {:?}", began.elapsed());
            read(dir.path())
        }
    };
    // The seed selects which sixth of the cuts is made.
    let every_cut = std::env::var("SWEEP").is_ok_and(|sweep| sweep == "all") || factor > 1;
    let plan = Plan {
        seed,
        one_in: if every_cut { 1 } else { 6 },
        instants: if every_cut { 300 * factor } else { 50 },
        tearings: 2,
        fault: Fault::None,
    };
    let began = Instant::now();
    let findings = judge_recordings(&traces, plan);
    println!("judged in {:?}", began.elapsed());
    if !findings.is_empty() {
        let kept = left.map_or_else(|| dir.keep(), Into::into);
        let text = findings.join("\n");
        panic!("{text}\nthe recordings are in {}", kept.display());
    }
    for (node, trace) in traces.iter().enumerate() {
        assert!(laps(trace) >= 2, "the ring of node {node} went round once");
    }
}

#[test]
fn injected_disk_faults_are_detected() {
    let dir = tempfile::tempdir().expect("a directory");
    record_short_run(dir.path());
    let traces = read(dir.path());
    let plan = |fault| Plan {
        seed: 1,
        one_in: 1,
        instants: 20,
        tearings: 1,
        fault,
    };
    let findings = judge_recordings(&traces, plan(Fault::None));
    assert!(findings.is_empty(), "{}", findings.join("\n"));
    for (fault, what) in [
        (Fault::DurableWritesIgnored, "was chosen"),
        (Fault::FlushesIgnored, "is not what records 1 to"),
        (Fault::SumsFlushesIgnored, "is not the sum of block"),
        (Fault::WriteLost, "was durable, the log ends with"),
    ] {
        let findings = judge_recordings(&traces, plan(fault));
        let found = findings.iter().any(|finding| finding.contains(what));
        assert!(found, "{fault:?}: {findings:?}");
    }
}
