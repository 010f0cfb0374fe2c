use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::thread::sleep;

use repl_cluster::admin::protocol::{Request, Response};
use repl_cluster::admin::{Role, Status, to_line};
use repl_cluster::config::{Failover, Service};
use supervisor::{NodeView, Phase};

use super::*;

fn config() -> Config {
    let mut text = String::from(
        "resource = \"r\"\njournal = { size = \"16MiB\" }\nvolume = [{ name = \"db\", size = \"64MiB\" }]\n",
    );
    for (port, name) in (7001..).zip(["a", "b", "c"]) {
        text += &format!(
            "[[node]]\nname = \"{name}\"\naddress = \"127.0.0.1:{port}\"\ndata_dir = \"/d/%n\"\nrun_dir = \"/r/%n\"\n"
        );
    }
    Config::parse(Path::new("r.toml"), &text).expect("a config")
}

/// Returns the status of node b after it has lost the Primary a but is still connected to c.
fn lost() -> Status {
    serde_json::from_value(serde_json::json!({
        "resource": "r", "node": "b", "role": "Secondary", "membership": "member", "fenced": false, "epoch": 3, "primary": null,
        "quorum": true, "suspended": "no", "health": "ok", "health_reason": "",
        "seq": {"admitted": 9, "durable": 9, "committed": 9, "applied": 9},
        "volumes": [{"name": "db", "size": 64 << 20, "disk_state": "UpToDate", "nbd_clients": 0, "uri": ""}],
        "peers": [
            {"name": "a", "role": "Unknown", "connection": "Connecting", "replication": "Off", "disk_state": "DUnknown",
             "membership": "member", "fenced": false, "durable_seq": 20},
            {"name": "c", "role": "Secondary", "connection": "Connected", "replication": "Off", "disk_state": "Consistent",
             "membership": "member", "fenced": false, "durable_seq": 9},
        ],
        "version": "0", "memory_locked": true, "last_progress_ms": 3, "lease_left_ms": 0,
        "limits": {"journal": {}, "memory": {}, "requests": 0, "requests_max": 0, "nbd_connections_max": 0,
                   "nbd_negotiating_max": 0, "admin_connections_max": 0, "lease_ms": 1000},
    }))
    .expect("a status")
}

/// Returns the observation of [`lost`] with `change` applied.
fn observed(config: &Config, change: impl FnOnce(&mut Status)) -> NodeView {
    let mut status = lost();
    change(&mut status);
    let answer = observe::Answer {
        at: Moment::now(),
        status: Arc::new(status),
        process: None,
    };
    observe::node(config, &answer, &peers::Reports::new())
}

#[test]
fn nobody_is_promoted_without_a_majority_or_the_newest_data() {
    use repl_cluster::admin::{DiskState, Membership};
    let unfit: [fn(&mut Status); 10] = [
        |s| s.epoch = 0,
        |s| s.quorum = Some(false),
        |s| s.fenced = Some(true),
        |s| s.fenced = None,
        |s| s.membership = Some(Membership::Dropped),
        |s| s.volumes[0].disk_state = DiskState::Consistent,
        |s| repl_testing::add_volume(s, DiskState::Outdated),
        |s| s.volumes.clear(),
        |s| s.last_progress_ms = Some(2000),
        |s| s.last_progress_ms = None,
    ];
    let is_fit = |node: NodeView| node.is_electable && node.is_up_to_date;
    assert!(is_fit(
        observed(&config(), |s| s.last_progress_ms = Some(1999))
    ));
    assert_eq!(
        unfit.map(|change| is_fit(observed(&config(), change))),
        [false; 10]
    );
}

#[test]
fn only_a_connected_data_node_that_could_be_promoted_is_waited_for() {
    let mut config = config();
    let eligible = |node: NodeView| node.peers.iter().filter(|peer| peer.is_eligible).count();
    assert_eq!(eligible(observed(&config, |_| ())), 1);
    assert_eq!(
        eligible(observed(&config, |s| s.peers[1].fenced = Some(true))),
        0
    );
    let dropped = Some(repl_cluster::admin::Membership::Dropped);
    assert_eq!(
        eligible(observed(&config, |s| s.peers[1].membership = dropped)),
        0
    );
    config.nodes[2].role = NodeRole::Witness;
    assert_eq!(eligible(observed(&config, |_| ())), 0);
}

#[test]
fn a_program_with_another_service_or_state_cannot_take_over() {
    let failover = failover(Service::Unit("pbx.target".into()), 0);
    let offers = [
        (1, "unit pbx.target"),
        (2, "unit pbx.target"),
        (1, "command pbx.target"),
    ];
    let accepts = |(format, service)| {
        let offer = serde_json::json!({ "format": format, "service": service });
        replace::accept(&offer.to_string(), &failover).is_ok()
    };
    assert_eq!(offers.map(accepts), [true, false, false]);
}

#[test]
fn the_state_of_version_0_2_is_read_and_written_unchanged() {
    let time = serde_json::json!({"secs": 5, "nanos": 7});
    let switch = serde_json::json!({"version": 9, "is_on": true});
    let released = serde_json::json!({
        "service": "unit", "lease": time, "next_lease": time, "given_until": null, "lease_until": time,
        "former": "a", "not_before": time,
        "track": {"term": [3, time], "up_since": time, "failure": ["how", time], "failed_at": time, "failures": 1},
        "permission": {"orders": {"maintenance": switch, "stopped": switch}, "owes_start": true, "restart_at": time,
                       "pause": time, "is_retrying": true, "running_since": null, "inactive_until": null, "grace_until": null},
    });
    let state: replace::State = serde_json::from_str(&released.to_string()).expect("a state");
    assert_eq!(serde_json::to_value(state).expect("JSON"), released);
}

fn until(what: &str, mut is: impl FnMut() -> bool) {
    let began = Moment::now();
    while !is() {
        assert!(
            Moment::now() < began.after(Duration::from_secs(20)),
            "{what}"
        );
        sleep(TICK);
    }
}

fn failover(service: Service, stop_seconds: u64) -> Failover {
    Failover {
        service,
        start_delay: Duration::ZERO,
        stop_timeout: Duration::from_secs(stop_seconds),
    }
}

fn write_program(dir: &tempfile::TempDir, name: &str, script: &str) -> PathBuf {
    let path = dir.path().join(name);
    std::fs::write(&path, script).expect("written");
    std::fs::set_permissions(&path, PermissionsExt::from_mode(0o755)).expect("a program");
    path
}

/// Answers a request for news after a short wait, and any other request with the status.
fn answer_to(request: &str, status: impl Fn() -> Status) -> Vec<u8> {
    let answer = if request.contains("await-news") {
        let waited_ms = 20;
        sleep(Duration::from_millis(waited_ms));
        Response::News {
            waited_ms,
            status: Box::new(status()),
            view: Default::default(),
        }
    } else {
        Response::Status(Box::new(status()))
    };
    to_line(&answer).expect("a line")
}

/// Starts a mock `repld` that answers with the current value of `status`.
fn say(config: &Config, status: &Arc<Mutex<Status>>) {
    let listener = UnixListener::bind(config.nodes[1].admin_socket()).expect("a socket");
    let status = Arc::clone(status);
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let status = Arc::clone(&status);
            std::thread::spawn(move || {
                let asked = BufReader::new(stream.try_clone().expect("a duplicate"));
                for line in asked.lines().map_while(Result::ok) {
                    let answer =
                        answer_to(&line, || status.lock().expect("nobody panicked").clone());
                    if line.contains("watch") || stream.write_all(&answer).is_err() {
                        break;
                    }
                }
            });
        }
    });
}

#[test]
fn the_end_of_the_lease_cuts_a_slow_clean_stop_short() {
    let dir = tempfile::TempDir::new().expect("a directory");
    let script = "#!/bin/sh\ntrap '' TERM; touch \"$REPLICATOR_RUN_DIR/ready\"; exec sleep 600\n";
    let program = write_program(&dir, "program", script);
    let mut config = config();
    config.policy.lease_ms = 5000;
    config.nodes[1].run_dir = dir.path().to_owned();
    config.failover = Some(failover(Service::Command(program), 600));
    let mut status = lost();
    status.role = Role::Primary;
    status.limits.lease_ms = 5000;
    status.lease_left_ms = Some(5000);
    let status = Arc::new(Mutex::new(status));
    say(&config, &status);
    let failover = config.failover.as_ref().expect("it is there");
    let mut driver =
        Driver::new(&config, &config.nodes[1], failover, |_, _, _, _| Ok(())).expect("it starts");
    until("the service ignores SIGTERM", || {
        driver.turn(false);
        dir.path().join("ready").exists()
    });
    driver.turn(true);
    assert_eq!(driver.report().phase, Phase::Stopping);
    status.lock().expect("nobody panicked").lease_left_ms = Some(0);
    until("the service is killed", || {
        driver.turn(true);
        driver.report().phase == Phase::Stopped
    });
}

mod service {
    use super::*;
    use crate::service::Service;
    use repl_cluster::config;

    fn program(dir: &tempfile::TempDir, script: &str) -> Service {
        let path = write_program(dir, "program", &format!("#!/bin/sh\n{script}\n"));
        let place = dir.path().display().to_string();
        Service::new(&config::Service::Command(path), &[("PLACE", place)])
    }

    fn run_until(service: &mut Service, what: &str, is: &dyn Fn(&Service) -> bool) {
        until(what, || {
            assert_eq!(service.look(Moment::now()), None, "{what}");
            is(service)
        });
    }

    fn await_failure(service: &mut Service) -> String {
        let mut failure = None;
        until("a failure is reported", || {
            failure = service.look(Moment::now());
            failure.is_some()
        });
        failure.expect("it was awaited")
    }

    #[test]
    fn what_does_not_stop_by_itself_is_killed_with_all_that_it_started() {
        let dir = tempfile::TempDir::new().expect("a directory");
        let mut service = program(
            &dir,
            "trap '' TERM; (trap '' TERM; exec 9> \"$PLACE/held\"; flock 9; echo > \"$PLACE/up\"; sleep 600) & wait; sleep 600",
        );
        service.start().expect("it starts");
        until("it is up", || dir.path().join("up").exists());
        assert!(service.is_wanted() && service.look(Moment::now()).is_none());
        service.stop(Moment::now().after(Duration::from_millis(300)));
        assert!(!service.is_wanted() && !service.is_stopped());
        run_until(&mut service, "it is stopped", &Service::is_stopped);
        let free = std::process::Command::new("flock")
            .args(["-w", "20"])
            .arg(dir.path().join("held"))
            .arg("true")
            .status();
        assert!(free.expect("flock runs").success(), "a child is left");
    }

    #[test]
    fn what_ends_by_itself_is_told_once() {
        let dir = tempfile::TempDir::new().expect("a directory");
        let mut service = program(&dir, "exit 3");
        service.start().expect("it starts");
        assert!(await_failure(&mut service).contains("exit status: 3"));
        assert!(service.is_stopped() && service.look(Moment::now()).is_none());
        let nothing = config::Service::Command(dir.path().join("nothing"));
        let refused = Service::new(&nothing, &[]).start();
        assert!(
            refused
                .expect_err("it is not there")
                .contains("cannot be run")
        );
    }

    /// Returns a factory for services that use a mock `systemctl`. The mock represents each active
    /// unit by a file.
    fn unit(dir: &tempfile::TempDir) -> impl Fn() -> Service + use<> {
        let script = "#!/bin/sh\ncd PLACE\necho \"$*\" >> said\n[ ! -e reexec ] || { echo \"$1\" >> missed; exit 1; }\n\
            case $1 in\nstart) [ ! -e broken ] && touch \"active-$2\" ;;\n\
            stop) shift; [ -e broken ] || for u; do while [ -e \"slow-$u\" ]; do sleep 0.02; done; rm -f \"active-$u\"; done ;;\n\
            show) [ ! -e parts ] || cat parts ;;\nis-active) while [ -e hangs ]; do sleep 0.02; done; [ -e \"active-$3\" ] || exit 3 ;;\nesac\n";
        let script = script.replace("PLACE", &dir.path().display().to_string());
        let path = write_program(dir, "systemctl", &script);
        let systemctl: &'static str = Box::leak(path.display().to_string().into_boxed_str());
        move || Service::with(systemctl, &config::Service::Unit("pbx.target".into()), &[])
    }

    #[test]
    fn a_target_is_stopped_when_the_units_are_that_stop_with_it() {
        let dir = tempfile::TempDir::new().expect("a directory");
        let file = |name: &str| dir.path().join(name);
        let put = |name: &str, text: &str| std::fs::write(file(name), text).expect("written");
        put("parts", "srv-pbx.mount pbx.service\n\nextra.service\n");
        let mut service = unit(&dir)();
        service.start().expect("it starts");
        until("it is active", || file("active-pbx.target").exists());
        for part in ["srv-pbx.mount", "pbx.service", "extra.service"] {
            put(&format!("active-{part}"), "");
        }
        // systemd reports the target as stopped before its last member unit has stopped.
        put("slow-pbx.service", "");
        service.stop(Moment::now().after(Duration::from_secs(60)));
        run_until(&mut service, "the first of them is", &|_| {
            !file("active-srv-pbx.mount").exists()
        });
        assert!(!file("active-pbx.target").exists());
        service.look(Moment::now());
        assert!(!service.is_stopped());
        std::fs::remove_file(file("slow-pbx.service")).expect("removed");
        run_until(&mut service, "all of it is stopped", &Service::is_stopped);
        assert!(!file("active-extra.service").exists());
    }

    #[test]
    fn a_systemd_that_is_not_reachable_is_asked_again_and_is_no_failure_of_the_unit() {
        let dir = tempfile::TempDir::new().expect("a directory");
        let file = |name: &str| dir.path().join(name);
        let count = |name: &str, verb: &str| {
            let text = std::fs::read_to_string(file(name)).unwrap_or_default();
            text.lines().filter(|line| line.starts_with(verb)).count()
        };
        // Lets two calls fail, so that the first failure has been handled.
        let miss = |service: &mut Service, verb: &str| {
            let before = count("missed", verb);
            run_until(service, verb, &|_| count("missed", verb) >= before + 2);
            std::fs::remove_file(file("reexec")).expect("removed");
        };
        let reexec = || std::fs::write(file("reexec"), "").expect("written");

        reexec();
        let mut service = unit(&dir)();
        assert!(!service.is_stopped(), "the unit may be running");
        std::fs::remove_file(file("reexec")).expect("removed");
        run_until(&mut service, "it is found stopped", &Service::is_stopped);

        reexec();
        service.start().expect("systemctl is there");
        miss(&mut service, "is-active");
        run_until(&mut service, "the start was lost", &Service::is_stopped);

        service.start().expect("it starts");
        until("it is active", || file("active-pbx.target").exists());
        reexec();
        miss(&mut service, "is-active");
        assert!(service.is_wanted());

        reexec();
        service.stop(Moment::now());
        miss(&mut service, "kill");
        run_until(&mut service, "it is stopped", &Service::is_stopped);
        assert!(!file("active-pbx.target").exists());
    }

    #[test]
    fn daemons_in_sessions_of_their_own_end_with_the_command() {
        let daemon = "setsid -f sh -c 'echo $$ > \"$PLACE/new\"; mv \"$PLACE/new\" \"$PLACE/pid\"; exec sleep 60'\n\
            until [ -e \"$PLACE/pid\" ]; do sleep 0.01; done";
        for (rest, is_stopped) in [("exit 0", false), ("trap '' TERM; sleep 60", true)] {
            let dir = tempfile::TempDir::new().expect("a directory");
            let mut service = program(&dir, &format!("{daemon}\n{rest}"));
            service.start().expect("it starts");
            until("the daemon runs", || dir.path().join("pid").exists());
            if is_stopped {
                service.stop(Moment::now().after(Duration::from_millis(100)));
            }
            until("the service is stopped", || {
                service.look(Moment::now());
                service.is_stopped()
            });
            let pid = std::fs::read_to_string(dir.path().join("pid")).expect("a number");
            let process = Path::new("/proc").join(pid.trim());
            until("the daemon is gone", || !process.exists());
        }
    }

    #[test]
    fn a_unit_is_started_watched_and_stopped() {
        let dir = tempfile::TempDir::new().expect("a directory");
        let make = unit(&dir);
        let active = dir.path().join("active-pbx.target");
        let mut service = make();
        assert!(service.is_stopped());
        service.start().expect("it starts");
        until("it is active", || active.exists());
        until("nothing is wrong", || service.look(Moment::now()).is_none());
        // A new instance detects that the unit is already running.
        assert!(make().is_wanted());
        service.stop(Moment::now().after(Duration::from_secs(60)));
        run_until(&mut service, "it is stopped", &Service::is_stopped);
        assert!(!active.exists());

        // The unit becomes inactive without being asked to stop.
        service.start().expect("it starts");
        until("it is active", || active.exists());
        std::fs::remove_file(&active).expect("removed");
        assert!(await_failure(&mut service).contains("is no longer active"));
        service.stop(Moment::now());
        until("it is stopped", || {
            service.look(Moment::now());
            service.is_stopped()
        });
        // `systemctl is-active` hangs. That must not block anything, especially not a stop.
        let said = || std::fs::read_to_string(dir.path().join("said")).unwrap_or_default();
        let asked = |verb: &str| said().lines().filter(|l| l.starts_with(verb)).count();
        service.start().expect("it starts");
        until("it is active", || active.exists());
        std::fs::write(dir.path().join("hangs"), "").expect("written");
        let before = asked("is-active");
        let killed = asked("kill");
        run_until(&mut service, "it is asked", &|_| {
            asked("is-active") > before
        });
        service.stop(Moment::now());
        until("it is killed, and stopped", || {
            service.kill_at(Moment::now());
            assert_eq!(service.look(Moment::now()), None);
            service.is_stopped()
        });
        assert!(!active.exists());
        assert_eq!(asked("kill"), killed + 1, "once is enough");
        std::fs::remove_file(dir.path().join("hangs")).expect("removed");

        std::fs::write(dir.path().join("broken"), "").expect("written");
        service.start().expect("systemctl is there");
        assert!(await_failure(&mut service).contains("cannot be started"));
    }
}

#[test]
fn a_shutdown_cancels_a_promotion_that_waits_for_a_vote() {
    let dir = tempfile::TempDir::new().expect("a directory");
    let mut config = config();
    config.nodes[1].run_dir = dir.path().to_owned();
    let failover = failover(Service::Command("/bin/true".into()), 1);
    // This `repld` answers a promotion only after a demotion.
    let listener = UnixListener::bind(config.nodes[1].admin_socket()).expect("a socket");
    let is_demoted = Arc::new(std::sync::atomic::AtomicBool::new(false));
    let (promotions, promoted) = std::sync::mpsc::channel();
    let serve = move |mut stream: std::os::unix::net::UnixStream| {
        let asked = BufReader::new(stream.try_clone().expect("a duplicate"));
        for line in asked.lines().map_while(Result::ok) {
            match serde_json::from_str(&line) {
                Ok(Request::Watch) => return,
                Ok(Request::Demote { .. }) => is_demoted.store(true, Ordering::Relaxed),
                Ok(Request::Promote { .. }) => {
                    let _ = promotions.send(());
                    while !is_demoted.load(Ordering::Relaxed) {
                        sleep(TICK);
                    }
                }
                _ => {}
            }
            let answer = answer_to(&line, lost);
            if stream.write_all(&answer).is_err() {
                return;
            }
        }
    };
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let serve = serve.clone();
            std::thread::spawn(move || serve(stream));
        }
    });
    let mut driver =
        Driver::new(&config, &config.nodes[1], &failover, |_, _, _, _| Ok(())).expect("it starts");
    until("a promotion is requested", || {
        driver.turn(false);
        promoted.try_recv().is_ok()
    });
    until("the shutdown ends", || driver.turn(true));
}
