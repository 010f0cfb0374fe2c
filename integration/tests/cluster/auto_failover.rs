//! `replctl auto-failover` with three real nodes. After any fault of the Primary, another node
//! takes over automatically. The service runs on one node at a time, and no acknowledged write is
//! lost (P1).

mod moves;
mod orders;
mod restarts;
mod rewinds;
mod verdicts;

use std::fs::File;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use integration::{BOUND, MEMORY, Rng, Scene, await_disconnect, roomy, small, test_seed};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;
use tools::cluster::Spec;

const A: usize = 0;

/// A takeover that lasts longer than this makes the test print all logs.
const SLOW: Duration = Duration::from_secs(8);

/// Writes the service's script to `dir`, and returns a spec that runs it.
///
/// The service holds a lock while it runs, and logs `overlap` if it cannot get the lock. It exits
/// on SIGTERM unless the file `stubborn` exists. It fails when the file `end-NODE` appears.
fn service(dir: &Path) -> Spec {
    let program = dir.join("service");
    let script = "#!/bin/sh\ncd PLACE\n\
        exec 9>> lock\nflock -n 9 || echo \"overlap $REPLICATOR_NODE\" >> log\n\
        echo \"start $REPLICATOR_NODE\" >> log\n\
        trap '[ -e stubborn ] || { echo \"stop $REPLICATOR_NODE\" >> log; exit 0; }' TERM\n\
        while [ ! -e \"end-$REPLICATOR_NODE\" ]; do sleep 0.05 9>&-; done\nexit 1\n";
    let script = script.replace("PLACE", &dir.display().to_string());
    std::fs::write(&program, script).expect("written");
    let mode = std::fs::Permissions::from_mode(0o755);
    std::fs::set_permissions(&program, mode).expect("a program");
    Spec {
        // The service is stopped when a quarter of the lease is left. With a shorter lease, a stall
        // on a busy machine would look like a hung Primary.
        policy: format!("{MEMORY}lease_ms = 3000\n"),
        more: format!("\n[failover]\ncommand = \"{}\"\n", program.display()),
        ..small()
    }
}

/// Sets a journal size that lets a node catch up without a resync after an absence under load.
fn with_large_journal(spec: Spec) -> Spec {
    Spec {
        journal_bytes: roomy().journal_bytes,
        ..spec
    }
}

/// Sets a lease that is longer than a test waits.
fn with_long_lease(spec: Spec) -> Spec {
    Spec {
        policy: "lease_ms = 60000\n".into(),
        ..spec
    }
}

/// Three nodes, each with its `replctl auto-failover` process.
struct Failover {
    scene: Scene,
    processes: Vec<Child>,
    dir: TempDir,
}

impl Failover {
    /// Starts a cluster, and waits until the service runs on node 0.
    fn start() -> Self {
        let mut failover = Self::with_nodes(|spec| Scene::serving(with_large_journal(spec)));
        assert_eq!(failover.await_start(0), A);
        failover
    }

    /// Builds a cluster with `nodes`, and starts `auto-failover` on every node.
    fn with_nodes(nodes: impl FnOnce(Spec) -> Scene) -> Self {
        let dir = TempDir::new().expect("a directory");
        let scene = nodes(service(dir.path()));
        let mut failover = Self {
            scene,
            processes: Vec::new(),
            dir,
        };
        for node in 0..3 {
            let process = failover.spawn(node);
            failover.processes.push(process);
        }
        failover
    }

    fn spawn(&self, node: usize) -> Child {
        let name = self.scene.cluster.name(node);
        let log = self.dir.path().join(format!("{name}.log"));
        let log = File::options()
            .create(true)
            .append(true)
            .open(log)
            .expect("a log");
        // Tests of updates install their own copy.
        let installed = Some(self.dir.path().join("replctl")).filter(|path| path.exists());
        let built = &self.scene.cluster.programs().replctl;
        Command::new(installed.as_ref().unwrap_or(built))
            .arg("--config")
            .arg(self.scene.cluster.config())
            .args(["--node", name, "auto-failover"])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .process_group(0)
            .spawn()
            .expect("replctl starts")
    }

    fn log(&self) -> Vec<String> {
        let log = std::fs::read_to_string(self.dir.path().join("log")).unwrap_or_default();
        log.lines().map(str::to_owned).collect()
    }

    fn starts(&self) -> Vec<String> {
        let log = self.log();
        assert!(
            !log.iter().any(|line| line.starts_with("overlap")),
            "{log:?}"
        );
        let starts = log.iter().filter_map(|line| line.strip_prefix("start "));
        starts.map(str::to_owned).collect()
    }

    /// Waits for start number `index` of the service, counted from 0. Returns its node.
    fn await_start(&mut self, index: usize) -> usize {
        let began = Instant::now();
        loop {
            if let Some(name) = self.starts().get(index) {
                let node = (0..3).find(|n| self.scene.cluster.name(*n) == name);
                return node.expect("one of them");
            }
            let message = || (0..3).map(|n| self.stderr(n)).collect::<String>();
            assert!(
                began.elapsed() < BOUND,
                "no start after {index}: {:?}\n{}",
                self.log(),
                message()
            );
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Waits until the service's latest run on `node` has stopped.
    fn await_stop(&self, node: usize) {
        let name = self.scene.cluster.name(node);
        let (started, stopped) = (format!("start {name}"), format!("stop {name}"));
        let began = Instant::now();
        loop {
            let log = self.log();
            if log.iter().rfind(|line| [&started, &stopped].contains(line)) == Some(&stopped) {
                return;
            }
            assert!(began.elapsed() < BOUND, "{log:?}");
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    fn stderr(&self, node: usize) -> String {
        let name = self.scene.cluster.name(node);
        std::fs::read_to_string(self.dir.path().join(format!("{name}.log"))).unwrap_or_default()
    }

    /// Waits until the service runs on a node other than `from`, and verifies the data there.
    /// Returns that node. The takeover may have finished before this call.
    fn await_takeover(&mut self, from: usize, began: Instant) -> usize {
        let mut latest = self.starts().len() - 1;
        let to = loop {
            match self.await_start(latest) {
                node if node == from => latest += 1,
                node => break node,
            }
        };
        eprintln!("the service runs again after {:?}", began.elapsed());
        self.scene.verify(to);
        to
    }

    /// Kills every `auto-failover`; their supervisors then kill the services.
    fn kill_processes(&mut self) {
        for process in &mut self.processes {
            process.kill().expect("killed");
            process.wait().expect("it was ours");
        }
    }

    fn end(mut self, primary: usize) {
        self.kill_processes();
        // End the service too, as systemd would.
        std::fs::write(
            self.dir
                .path()
                .join(format!("end-{}", self.scene.cluster.name(primary))),
            "",
        )
        .expect("written");
        self.processes.clear();
        let dir = self.dir;
        self.scene.stop_and_compare(primary);
        drop(dir);
    }
}

#[test]
fn a_primary_that_dies_or_hangs_is_replaced_automatically() {
    let mut failover = Failover::start();
    let load = failover.scene.start_load(A, failover.scene.calm_streams());
    failover.scene.await_writes(&load, 100);
    let began = Instant::now();
    let streams = failover.scene.kill_under_load(A, load);
    let second = failover.await_takeover(A, began);
    failover.scene.cluster.start(A).expect("it starts again");
    failover.scene.await_caught_up(A, second);

    // This time the service ignores SIGTERM, and must be killed before the lease ends.
    std::fs::write(failover.dir.path().join("stubborn"), "").expect("written");
    let load = failover.scene.start_load(second, streams);
    failover.scene.await_writes(&load, 100);
    let before = failover.scene.tally.writes();
    let began = Instant::now();
    failover.scene.cluster.freeze(second).expect("frozen");
    let third = failover.await_takeover(second, began);
    // On a busy machine, a service may have restarted on its own node before this point.
    let starts = failover.starts();
    failover.scene.cluster.thaw(second).expect("thawed");
    failover.scene.await_disconnect_since(before, load);
    failover.scene.await_caught_up(second, third);
    failover.scene.verify(third);
    assert_eq!(failover.starts(), starts);
    failover.end(third);
}

#[test]
fn the_lease_of_a_repld_that_is_seen_to_end_is_not_waited_for() {
    let mut failover = Failover::with_nodes(|spec| Scene::serving(with_long_lease(spec)));
    assert_eq!(failover.await_start(0), A);
    let load = failover.scene.start_load(A, failover.scene.calm_streams());
    failover.scene.await_writes(&load, 100);
    let began = Instant::now();
    drop(failover.scene.kill_under_load(A, load));
    // The takeover may be complete before this thread runs again. Force that order.
    failover.await_start(1);
    let second = failover.await_takeover(A, began);
    assert!(began.elapsed() < BOUND.min(Duration::from_secs(50)));
    assert!(
        failover.log().contains(&"stop pbx-a".to_owned()),
        "its service is stopped first: {:?}",
        failover.log()
    );
    failover.scene.cluster.start(A).expect("it starts again");
    failover.scene.await_caught_up(A, second);
    failover.end(second);
}

#[test]
fn the_service_moves_after_a_clean_stop_or_a_failure_and_stops_without_a_majority() {
    let mut failover = Failover::start();
    let load = failover.scene.start_load(A, failover.scene.calm_streams());
    failover.scene.await_writes(&load, 100);
    let before = failover.scene.tally.writes();
    let began = Instant::now();
    let pid = i32::try_from(failover.processes[A].id()).expect("a number");
    kill(Pid::from_raw(pid), Signal::SIGTERM).expect("it is ours");
    let second = failover.await_takeover(A, began);
    let ended = failover.processes[A].wait().expect("it ends");
    assert!(ended.success(), "{}", failover.stderr(A));
    assert!(
        failover.log().contains(&"stop pbx-a".to_owned()),
        "{:?}",
        failover.log()
    );
    drop(await_disconnect(load));
    assert!(failover.scene.tally.writes() >= before);
    failover.processes[A] = failover.spawn(A);

    // The service exits unexpectedly.
    let end = failover
        .dir
        .path()
        .join(format!("end-{}", failover.scene.cluster.name(second)));
    std::fs::write(&end, "").expect("written");
    let third = failover.await_takeover(second, Instant::now());
    assert!(
        failover
            .stderr(second)
            .contains("the service exited unexpectedly: exit status: 1")
    );
    std::fs::remove_file(end).expect("removed");
    // Without a majority, the service must stop.
    for node in (0..3).filter(|n| *n != third) {
        failover.scene.cluster.kill(node).expect("killed");
    }
    failover.await_stop(third);
    let starts = failover.starts().len();
    failover.scene.cluster.start_all().expect("started");
    let last = failover.await_start(starts);
    failover.scene.verify(last);
    failover.end(last);
}

#[test]
fn the_first_promotion_is_manual_and_a_full_restart_promotes_the_newest_data() {
    const B: usize = 1;
    const C: usize = 2;
    let mut failover = Failover::with_nodes(|spec| Scene::started(with_large_journal(spec)));
    // The first promotion is left to the operator, who chooses the initial data.
    let began = Instant::now();
    while !(0..3).all(|node| failover.stderr(node).contains("watching node")) {
        assert!(began.elapsed() < BOUND, "{}", failover.stderr(A));
        std::thread::sleep(Duration::from_millis(10));
    }
    assert_eq!(failover.starts(), [""; 0]);
    failover.scene.promote(B);
    assert_eq!(failover.await_start(0), B);

    let load = failover.scene.start_load(B, failover.scene.calm_streams());
    failover.scene.await_writes(&load, 100);
    failover.scene.cluster.kill(C).expect("killed");
    failover.scene.await_writes(&load, 100);
    drop(failover.scene.kill_under_load(B, load));
    failover.scene.cluster.kill(A).expect("killed");
    failover.await_stop(B);
    // Start the node with the oldest data first.
    failover.scene.cluster.start(C).expect("started");
    failover.scene.cluster.start_all().expect("started");
    let next = failover.await_start(1);
    assert_ne!(next, C, "it has less than the others");
    failover.scene.verify(next);
    failover.scene.await_caught_up(C, next);
    failover.end(next);
}

/// Replaces the service's script, before any `auto-failover` has started it.
fn with_script(spec: Spec, script: &str) -> Spec {
    let program = spec.more.split('"').nth(1).expect("the command");
    let script = format!("#!/bin/sh\ncd \"${{0%/*}}\"\n{script}");
    std::fs::write(program, script).expect("written");
    spec
}

#[test]
fn a_command_of_a_config_with_the_key_early_starts_only_on_a_primary() {
    let script = r#"echo "start $REPLICATOR_NODE$REPLICATOR_EARLY" >> log; exec sleep 600"#;
    let mut failover = Failover::with_nodes(|spec| {
        let more = format!("{}early = true\n", spec.more);
        Scene::serving(with_script(Spec { more, ..spec }, script))
    });
    assert_eq!(failover.await_start(0), A);
    failover.scene.await_caught_up(1, A);
    failover.scene.await_caught_up(2, A);
    failover.scene.cluster.freeze(A).expect("frozen");
    let next = failover.await_start(1);
    let status = failover
        .scene
        .cluster
        .ctl(next, &["status", "--json"], BOUND);
    let status: serde_json::Value =
        serde_json::from_str(&status.expect("it answers").stdout).expect("JSON");
    assert_eq!(status["role"], "Primary");
    assert_eq!(status.get("early"), Some(&serde_json::Value::Null));
    failover.kill_processes();
}

#[test]
fn daemons_end_when_auto_failover_or_the_supervisor_is_killed() {
    let script = r#"setsid -f sh -c 'echo $$ $0 > pids; echo "start $REPLICATOR_NODE" >> log; exec sleep 600' $PPID
        exec sleep 600"#;
    let mut failover = Failover::with_nodes(|spec| Scene::serving(with_script(spec, script)));
    for kills_supervisor in [false, true] {
        assert_eq!(failover.await_start(kills_supervisor.into()), A);
        let pids = std::fs::read_to_string(failover.dir.path().join("pids")).expect("written");
        let (daemon, supervisor) = pids.trim().split_once(' ').expect("two numbers");
        if kills_supervisor {
            let supervisor = Pid::from_raw(supervisor.parse().expect("a number"));
            kill(supervisor, Signal::SIGKILL).expect("it is ours");
        } else {
            failover.processes[A].kill().expect("killed");
            failover.processes[A].wait().expect("it was ours");
        }
        let began = Instant::now();
        while Path::new("/proc").join(daemon).exists() {
            assert!(began.elapsed() < BOUND, "{}", failover.stderr(A));
            std::thread::sleep(Duration::from_millis(10));
        }
        if !kills_supervisor {
            failover.processes[A] = failover.spawn(A);
        }
    }
    failover.kill_processes();
}

#[test]
fn random_faults_need_no_operator_and_lose_nothing() {
    let faults = std::env::var("AUTO_FAILOVER_FAULTS").ok();
    let faults = faults.and_then(|text| text.parse().ok()).unwrap_or(4);
    let mut rng = Rng::new(test_seed());
    let mut below = move |bound| rng.below(bound);
    let mut failover = Failover::start();
    let mut primary = A;
    let mut load = failover
        .scene
        .start_load(primary, failover.scene.calm_streams());
    for number in 0..faults {
        failover.scene.await_writes(&load, 30 + below(100));
        let (fault, starts, began) = (below(5), failover.starts().len(), Instant::now());
        let other = (primary + 1 + usize::try_from(below(2)).unwrap_or(0)) % 3;
        eprintln!("{number}: fault {fault} of {primary}, other {other}");
        match fault {
            // The loss of a Secondary must not affect the service.
            0 => {
                failover.scene.cluster.kill(other).expect("killed");
                failover.scene.await_writes(&load, 30);
                failover
                    .scene
                    .cluster
                    .start(other)
                    .expect("it starts again");
                failover.scene.await_caught_up(other, primary);
                assert_eq!(failover.starts().len(), starts, "{:?}", failover.log());
                continue;
            }
            1 => failover.scene.cluster.kill(primary).expect("killed"),
            2 => failover.scene.cluster.freeze(primary).expect("frozen"),
            3 => {
                let pid = i32::try_from(failover.processes[primary].id()).expect("a number");
                kill(Pid::from_raw(pid), Signal::SIGTERM).expect("it is ours");
            }
            _ => {
                let end = format!("end-{}", failover.scene.cluster.name(primary));
                std::fs::write(failover.dir.path().join(end), "").expect("written");
            }
        }
        let next = failover.await_start(starts);
        eprintln!(
            "{number}: the service runs again after {:?}",
            began.elapsed()
        );
        if began.elapsed() > SLOW {
            let message: String = (0..3).map(|node| failover.stderr(node)).collect();
            eprintln!(
                "{number} was slow:\n{message}{}",
                failover.scene.cluster.logs()
            );
        }
        let end = format!("end-{}", failover.scene.cluster.name(primary));
        match fault {
            1 => failover
                .scene
                .cluster
                .start(primary)
                .expect("it starts again"),
            2 => failover.scene.cluster.thaw(primary).expect("thawed"),
            3 => {
                assert!(
                    failover.processes[primary]
                        .wait()
                        .expect("it ends")
                        .success()
                );
                failover.processes[primary] = failover.spawn(primary);
            }
            _ => std::fs::remove_file(failover.dir.path().join(end)).expect("removed"),
        }
        let streams = await_disconnect(load);
        failover.scene.verify(next);
        primary = next;
        load = failover.scene.start_load(primary, streams);
        for node in (0..3).filter(|n| *n != primary) {
            failover.scene.await_caught_up(node, primary);
        }
    }
    failover.scene.await_writes(&load, 30);
    failover.scene.stop_load(load);
    failover.end(primary);
}
