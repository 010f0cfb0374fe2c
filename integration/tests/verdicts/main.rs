//! Tests each verdict as a prediction, and its advice as a program.
//!
//! A seed selects a layout and one to three faults or operator's steps ([`plan`]). An
//! [`operator`] who knows no remedies then acts on `replctl status --all`:
//!
//! - If the verdict lets a node go, the operator takes it away, and the service must go on.
//! - Otherwise the operator runs the printed commands. Each must be accepted, and the cluster must
//!   be `ok` once the injected faults are repaired.
//!
//! Before that, [`guards`] compares the verdicts and refusals of all hosts. [`alerts`] checks that
//! each fault, its end, and each failover is notified, and [`outputs`] that all outputs agree.
//!
//! Throughout, the [`ledger`] checks P1 and P4: no two hosts commit, and no acknowledged write is
//! lost unless a command named that loss first.
//!
//! | variable | meaning |
//! |---|---|
//! | `VERDICT_SEEDS` | the seeds, such as `17` or `1-200,305`; a single seed prints its whole trace |
//! | `VERDICT_JOBS` | how many states run at a time |

mod alerts;
mod declared;
mod faults;
mod guards;
mod init;
mod ledger;
mod machine;
mod memberships;
mod mounts;
mod operator;
mod outputs;
mod plan;
mod site;
mod stand_ins;
mod steps;
mod verdict;

use std::path::Path;
use std::process::{ExitCode, Stdio};
use std::sync::{LazyLock, Mutex};
use std::time::{Duration, Instant};

use integration::{PROGRAMS_DIR, programs};
use libtest_mimic::{Arguments, Failed, Trial};
use tools::demo::scratch_dir;

use plan::Plan;
use site::Site;

/// The seeds of a default run. They cover each layout with and without `auto-failover`,
/// maintenance, undo, `[service]`, a lost path or network, outages beside a second fault,
/// nodes that do not count, and a mount.
const SAMPLE: &str = "50001,40009,30000,30005,30018,30029,30035,20013,20577,256,25,122,139,52,53,5,6,7,1003,10003,10004,5001,5020,4005";
/// States mostly wait, so many more of them than processors can run at a time.
const JOBS: usize = 5;
/// The first argument of the process that runs one state in namespaces of its own.
const ONE_STATE: &str = "--one-state";

/// The result of a check. An error says which rule the product broke.
type Outcome<T = ()> = Result<T, String>;

static START: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Returns the seconds since the state began, for the trace and the logs.
fn clock() -> String {
    format!("{:6.1}", START.elapsed().as_secs_f64())
}

/// Adds `text` to the trace of the state.
fn trace(text: impl AsRef<str>) {
    let text = text.as_ref().trim_end().replace('\n', "\n         ");
    println!("{} {text}", clock());
}

/// Polls until `condition` holds. Returns `false` after `bound`.
fn wait_for(bound: Duration, mut condition: impl FnMut() -> bool) -> bool {
    let (start, mut pause) = (Instant::now(), Duration::from_millis(10));
    while !condition() {
        if start.elapsed() > bound {
            return false;
        }
        std::thread::sleep(pause);
        pause = (pause * 2).min(Duration::from_millis(200));
    }
    true
}

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().collect();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    match (words[0].rsplit('/').next(), &words[1..]) {
        (Some("systemctl"), words) => return stand_ins::systemctl(words),
        (Some("service"), _) => stand_ins::service(),
        (_, [ONE_STATE, seed, dir]) => {
            return one_state(seed.parse().expect("a seed"), Path::new(dir));
        }
        _ => {}
    }
    let mut trial = Trial::test("verdicts_come_true_and_advice_leads_to_ok", all_states);
    if let Some(reason) = machine::missing() {
        trial = trial.with_kind(reason).with_ignored_flag(true);
    }
    libtest_mimic::run(&Arguments::from_args(), vec![trial]).exit_code()
}

fn seeds(list: &str) -> Option<Vec<u64>> {
    let mut seeds = Vec::new();
    for range in list.split(',') {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        seeds.extend(first.trim().parse::<u64>().ok()?..=last.trim().parse().ok()?);
    }
    Some(seeds).filter(|seeds| !seeds.is_empty())
}

fn all_states() -> Result<(), Failed> {
    let list = std::env::var("VERDICT_SEEDS").unwrap_or_else(|_| SAMPLE.to_owned());
    let mut seeds = seeds(&list).ok_or("VERDICT_SEEDS must look like 17 or 1-200,305")?;
    if !declared::can_run() {
        println!(
            "the states with a mount are left out: they need {}",
            declared::REQUIREMENTS
        );
        seeds.retain(|seed| !Plan::new(*seed).needs_devices());
    }
    let jobs = std::env::var("VERDICT_JOBS").map_or(Ok(JOBS), |jobs| jobs.parse());
    let jobs = jobs.map_err(|_| "VERDICT_JOBS must be a number")?;
    let (left, failed) = (Mutex::new(seeds.iter().copied()), Mutex::new(Vec::new()));
    let next = || left.lock().expect("no panic").next();
    std::thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            scope.spawn(|| {
                while let Some(seed) = next() {
                    if !passes(seed, seeds.len() == 1) {
                        failed.lock().expect("no panic").push(seed);
                    }
                }
            });
        }
    });
    let mut failed = failed.into_inner().expect("no panic");
    failed.sort_unstable();
    let passed = seeds.len() - failed.len();
    println!("{passed} of {} states passed", seeds.len());
    if failed.is_empty() {
        return Ok(());
    }
    Err(format!("these seeds failed: {failed:?}").into())
}

/// Runs one state in a process and namespaces of its own, which end with it.
fn passes(seed: u64, is_watched: bool) -> bool {
    let dir = scratch_dir(None).unwrap_or_else(|error| panic!("{error}"));
    let this = std::env::current_exe().expect("a test knows its program");
    let built = programs().repld.parent().expect("in a directory");
    let mut command = machine::unshare();
    command.arg(this).args([ONE_STATE, &seed.to_string()]);
    command.arg(dir.path()).env(PROGRAMS_DIR, built);
    if is_watched {
        command.stdout(Stdio::inherit()).stderr(Stdio::inherit());
    }
    let start = Instant::now();
    let output = command.output().expect("unshare starts");
    let (plan, seconds) = (Plan::new(seed), start.elapsed().as_secs());
    if output.status.success() {
        println!("seed {seed} passed in {seconds} s: {plan}");
        return true;
    }
    println!(
        "{}{}seed {seed} FAILED in {seconds} s: {plan}\n\
         replay it with: VERDICT_SEEDS={seed} cargo test -p integration --test verdicts\n",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr),
    );
    false
}

fn one_state(seed: u64, dir: &Path) -> ExitCode {
    let plan = Plan::new(seed);
    trace(format!("seed {seed}: {plan}"));
    let mut site = Site::new(dir, &plan);
    let Err(why) = operator::run(&mut site, &plan) else {
        return ExitCode::SUCCESS;
    };
    trace(format!("FAULT: {why}"));
    site.print_screens_and_logs();
    println!("seed {seed} broke a rule: {why}");
    ExitCode::FAILURE
}
