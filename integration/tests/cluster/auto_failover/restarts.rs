//! `replctl restart` under `auto-failover`: the service keeps running, unless the restart fails.

use std::net::Ipv4Addr;
use std::path::PathBuf;

use repl_cluster::admin::client::status_of;
use repl_cluster::config::Config;
use tools::cluster::Host;

use super::moves::{Guarded, await_ready};
use super::*;

/// A cluster whose programs are started through links, so that a test can install others.
struct Installed {
    guarded: Guarded,
    dir: PathBuf,
}

impl Installed {
    fn start() -> Self {
        let mut dir = PathBuf::new();
        let failover = Failover::with_nodes(|mut spec| {
            let command = Path::new(spec.more.split('"').nth(1).expect("the command"));
            dir = command.parent().expect("a directory").to_owned();
            let programs = integration::programs();
            link(&programs.repld, &dir.join("repld"));
            link(&programs.replctl, &dir.join("replctl"));
            // The shell drops its first argument, which is the built program.
            let script = format!("exec {}/repld \"$@\"", dir.display());
            let host = Host {
                address: Ipv4Addr::LOCALHOST,
                enter: vec!["sh".into(), "-c".into(), script],
            };
            spec.hosts = vec![host; 3];
            Scene::serving(spec)
        });
        let guarded = await_ready(failover);
        Self { guarded, dir }
    }

    fn failover(&mut self) -> &mut Failover {
        &mut self.guarded.0
    }

    fn scene(&self) -> &Scene {
        &self.guarded.0.scene
    }

    fn restart(&self, node: usize, options: &[&str]) -> (i32, String) {
        let verb = [&["restart"], options].concat();
        self.scene().ctl_with_input(node, &verb, "")
    }

    fn install_script(&self, name: &str, text: &str) {
        let new = self.dir.join("new");
        std::fs::write(&new, format!("#!/bin/sh\n{text}\n")).expect("written");
        std::fs::set_permissions(&new, std::fs::Permissions::from_mode(0o755)).expect("a program");
        std::fs::rename(new, self.dir.join(name)).expect("installed");
    }

    /// Begins a restart of node A, and returns when its new program is stuck. That program passes
    /// the checks, but starts only after [`Self::release`].
    fn begin_stuck_restart(&self, reservation_s: &str) -> Child {
        let cluster = &self.scene().cluster;
        let (pid, dir) = (cluster.pid(A).expect("it runs"), self.dir.display());
        let script = format!(
            "if [ $$ = {pid} ]; then\n: > {dir}/stuck\n\
             while [ -e {dir}/stuck ]; do sleep 0.05; done\nfi\nexec {} \"$@\"",
            cluster.programs().repld.display()
        );
        self.install_script("repld", &script);
        let restart = Command::new(&cluster.programs().replctl)
            .arg("--config")
            .arg(cluster.config())
            .args(["--node", cluster.name(A)])
            .args(["restart", "--reservation", reservation_s])
            .spawn();
        self.until("the new program is stuck", || {
            self.dir.join("stuck").exists()
        });
        restart.expect("replctl starts")
    }

    fn release(&self) {
        std::fs::remove_file(self.dir.join("stuck")).expect("removed");
    }

    /// Returns how much is left of the reservation that node 1 has granted.
    fn reserved_ms(&self) -> Option<u64> {
        let config = Config::load(self.scene().cluster.config()).expect("the config");
        Some(status_of(&config.nodes[1]).ok()?.restart?.left_ms)
    }

    fn until(&self, what: &str, is: impl Fn() -> bool) {
        let began = Instant::now();
        while !is() {
            let logs = || self.scene().cluster.logs();
            assert!(began.elapsed() < BOUND, "{what}\n{}", logs());
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    fn assert_service_is_untouched(&self) {
        let failover = &self.guarded.0;
        assert_eq!(failover.log(), ["start pbx-a"]);
        let status = self.scene().cluster.status(A).expect("a status");
        assert_eq!(status.role, "Primary");
        for node in 0..3 {
            let log = failover.stderr(node);
            assert!(!log.contains("promoting it") && !log.contains("telling the peers"));
        }
    }
}

fn link(program: &Path, to: &Path) {
    let _ = std::fs::remove_file(to);
    std::os::unix::fs::symlink(program, to).expect("a link");
}

#[test]
fn all_hosts_are_updated_while_the_service_runs_and_a_bad_update_changes_nothing() {
    let mut installed = Installed::start();
    let refused = |installed: &Installed, node, code, cause: &str| {
        let (found, message) = installed.restart(node, &[]);
        let is_right = message.contains("nothing was restarted") && message.contains(cause);
        assert!(found == code && is_right, "{found}: {message}");
    };
    installed.install_script("replctl", "echo 'unknown option' >&2; exit 2");
    refused(&installed, 1, 1, "cannot take over: unknown option");
    let replctl = installed.scene().cluster.programs().replctl.display();
    let counts = format!("echo $$ >> {}/ran", installed.dir.display());
    installed.install_script("replctl", &format!("{counts}; exec {replctl} \"$@\""));

    for node in [2, 1, A] {
        let (code, message) = installed.restart(node, &[]);
        assert_eq!(code, 0, "{message}");
        let pid = installed.failover().processes[node].id().to_string();
        let ran = std::fs::read_to_string(installed.dir.join("ran")).expect("it ran");
        assert!(ran.lines().any(|line| line == pid), "{ran}");
    }
    installed.assert_service_is_untouched();

    let scene = &mut installed.failover().scene;
    scene.cluster.kill(2).expect("killed");
    scene.await_peer_down(A, 2);
    refused(&installed, 1, 10, "no majority without pbx-b");

    // The new program still controls the command, and gives it time to stop.
    let failover = installed.failover();
    failover.scene.cluster.start(2).expect("it starts again");
    let pid = i32::try_from(failover.processes[A].id()).expect("a number");
    kill(Pid::from_raw(pid), Signal::SIGTERM).expect("it is ours");
    failover.await_stop(A);
    assert_ne!(failover.await_start(1), A);
}

#[test]
fn the_service_outlasts_the_lease_during_a_restart() {
    let mut installed = Installed::start();
    let mut restart = installed.begin_stuck_restart("120");
    installed.until("two leases have passed", || {
        installed.reserved_ms().is_some_and(|ms| ms < 113_000)
    });
    installed.release();
    assert!(restart.wait().expect("it ends").success());
    installed.assert_service_is_untouched();

    // The command still ends with the process that has replaced itself.
    let failover = installed.failover();
    failover.kill_processes();
    let free = Command::new("flock")
        .args(["-w", "60"])
        .arg(failover.dir.path().join("lock"))
        .arg("true")
        .status();
    assert!(free.expect("flock runs").success());
}

#[test]
fn the_service_stops_before_another_node_takes_over_from_a_failed_restart() {
    let mut installed = Installed::start();
    let mut restart = installed.begin_stuck_restart("8");
    let failover = installed.failover();
    // `await_start` fails if the service has overlapped with itself.
    let second = failover.await_start(1);
    assert_ne!(second, A);
    assert!(failover.stderr(A).contains("reservation is ending"));
    installed.release();
    assert!(!restart.wait().expect("it ends").success());
    installed.failover().scene.await_caught_up(A, second);
}

#[test]
fn a_fence_stops_the_service_of_a_node_whose_repld_is_stuck() {
    let mut installed = Installed::start();
    // The reservation is longer than this test waits.
    let mut restart = installed.begin_stuck_restart("120");
    let failover = installed.failover();
    let cluster = &failover.scene.cluster;
    let fenced = Command::new(cluster.programs().replctl.with_file_name("repl-fence"))
        .arg("--config")
        .arg(cluster.config())
        .args(["--node", cluster.name(1), "fence", cluster.name(A)])
        .status();
    assert!(fenced.expect("repl-fence runs").success());
    installed.until("the service is stopped", || {
        installed.guarded.0.stderr(A).contains("a fence overrides")
    });
    installed.until("another node starts it", || {
        let log = installed.guarded.0.log();
        log.iter().filter(|line| line.starts_with("start")).count() > 1
    });
    installed.release();
    assert!(!restart.wait().expect("it ends").success());
}

#[test]
fn adjust_reloads_auto_failover_once_also_after_a_reload_of_repld_alone() {
    let mut installed = Installed::start();
    let cluster = &installed.scene().cluster;
    let text = std::fs::read_to_string(cluster.config()).expect("the config");
    let text = text.replace("insecure = true", "insecure = false");
    std::fs::write(cluster.config(), text).expect("written");
    let repld = Pid::from_raw(cluster.pid(A).expect("it runs") as i32);
    kill(repld, Signal::SIGHUP).expect("sent");
    installed.failover().scene.await_logged(A, "changed: [tls]");

    let cluster = &installed.scene().cluster;
    let output = |node, verb: &[&str]| cluster.ctl(node, verb, BOUND).expect("it runs").stdout;
    let warns = || output(A, &["check"]).contains("auto-failover has not loaded");
    let what = "the settings of auto-failover\n";
    assert_eq!(
        output(A, &["adjust", "--dry-run"]),
        format!("would change: {what}")
    );
    assert!(warns());
    assert_eq!(output(A, &["adjust"]), format!("changed: {what}"));
    assert_eq!(output(A, &["adjust"]), "nothing has changed\n");
    assert!(!warns());
    assert_eq!(
        output(1, &["adjust"]),
        format!("changed: [tls]\nchanged: {what}")
    );
    installed.assert_service_is_untouched();
}
