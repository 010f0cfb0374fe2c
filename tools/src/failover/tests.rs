mod keeper;

use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::thread::sleep;

use nbd_server::admin::{Role, to_line};
use nbd_server::internal::admin::Response;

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

fn judged(change: impl FnOnce(&mut Status)) -> Standing {
    judged_after("a", change)
}

/// Returns the standing for [`lost`] with `change` applied, when `former` was the last Primary.
fn judged_after(former: &str, change: impl FnOnce(&mut Status)) -> Standing {
    let mut status = lost();
    change(&mut status);
    let at = Moment(Duration::from_secs(5));
    judge(&status, &config(), at, Some(former))
}

#[test]
fn the_longest_log_is_promoted_first_and_the_first_name_among_equals() {
    let fit = |place| Standing::Fit { place };
    assert_eq!(judged(|_| ()), fit(0));
    assert_eq!(judged(|s| s.peers[1].durable_seq = Some(10)), fit(1));
    assert_eq!(judged(|s| s.peers[1].durable_seq = None), fit(0));
    assert_eq!(judged(|s| s.node = "d".into()), fit(1));
    // A node that cannot be promoted does not rank ahead. Neither does a hung Primary that is still
    // connected.
    assert_eq!(
        judged(|s| {
            s.peers[1].durable_seq = Some(10);
            s.peers[1].fenced = Some(true);
        }),
        fit(0)
    );
    assert_eq!(
        judged(|s| {
            s.primary = Some("a".into());
            s.peers[0].connection = nbd_server::admin::Connection::Connected;
        }),
        fit(0)
    );
}

#[test]
fn who_was_primary_last_comes_last() {
    let back = |s: &mut Status| {
        s.peers[0].connection = nbd_server::admin::Connection::Connected;
        s.peers[0].durable_seq = Some(9);
    };
    // Node a was demoted, and its log is as long as those of the other nodes.
    assert_eq!(judged(back), Standing::Fit { place: 0 });
    assert_eq!(judged_after("c", back), Standing::Fit { place: 1 });
    assert_eq!(judged_after("b", back), Standing::Fit { place: 2 });
}

#[test]
fn nobody_is_promoted_while_a_lease_may_run_or_without_the_newest_data() {
    use nbd_server::admin::{DiskState, Membership};
    let unfit: [fn(&mut Status); 10] = [
        |s| s.lease_left_ms = Some(1),
        |s| s.lease_left_ms = None,
        |s| s.epoch = 0,
        |s| s.quorum = Some(false),
        |s| s.fenced = Some(true),
        |s| s.fenced = None,
        |s| s.membership = Some(Membership::Dropped),
        |s| s.volumes[0].disk_state = DiskState::Consistent,
        |s| s.volumes.clear(),
        |s| s.last_progress_ms = Some(60_000),
    ];
    for (number, change) in unfit.into_iter().enumerate() {
        assert_eq!(judged(change), Standing::Secondary, "{number}");
    }
    // A Primary's lease is counted from the time of the status request.
    let standing = judged(|s| (s.role, s.lease_left_ms) = (Role::Primary, Some(700)));
    let lease_until = Moment(Duration::from_millis(5700));
    assert_eq!(standing, Standing::Primary { lease_until });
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
                    let now = status.lock().expect("nobody panicked").clone();
                    let answer = to_line(&Response::Status(Box::new(now.into()))).expect("a line");
                    if line.contains("watch") || stream.write_all(&answer).is_err() {
                        break;
                    }
                }
            });
        }
    });
}

#[test]
fn a_lease_of_another_length_leaves_the_service_alone() {
    let dir = tempfile::TempDir::new().expect("a directory");
    let program = dir.path().join("program");
    std::fs::write(&program, "#!/bin/sh\nexec sleep 600\n").expect("written");
    let mode = std::fs::Permissions::from_mode(0o755);
    std::fs::set_permissions(&program, mode).expect("a program");
    // The lease length differs from the config at startup: shorter in one case, longer in the
    // other. Then it changes again, and `repld` briefly reports no lease.
    for (before, now, left, next) in [
        (600_000, 60_000, 59_000, 600_000),
        (20_000, 60_000, 19_000, 1000),
    ] {
        let mut config = config();
        config.policy.lease_ms = before;
        config.nodes[1].run_dir = dir.path().join(before.to_string());
        std::fs::create_dir(&config.nodes[1].run_dir).expect("a directory");
        config.failover = Some(Failover {
            service: nbd_server::config::Service::Command(program.clone()),
            start_delay: Duration::ZERO,
            stop_timeout: Duration::from_secs(1),
            early: false,
        });
        let mut status = lost();
        status.role = Role::Primary;
        status.limits.lease_ms = now;
        status.lease_left_ms = Some(left);
        let status = Arc::new(Mutex::new(status));
        say(&config, &status);
        let failover = config.failover.as_ref().expect("it is there");
        let mut keeper = Keeper::new(&config, &config.nodes[1], failover).expect("it starts");
        until("the service is started", || {
            keeper.is_done(false);
            keeper.service.is_wanted()
        });
        {
            let mut status = status.lock().expect("nobody panicked");
            status.limits.lease_ms = next;
            status.lease_left_ms = Some(0);
        }
        until("that is seen", || {
            keeper.is_done(false);
            keeper.next_lease == Duration::from_millis(next.into())
        });
        assert!(keeper.service.is_wanted(), "{before}");
    }
}

#[test]
fn the_end_of_the_lease_cuts_a_slow_clean_stop_short() {
    let dir = tempfile::TempDir::new().expect("a directory");
    let program = dir.path().join("program");
    let script = "#!/bin/sh\ntrap '' TERM; touch \"$REPLICATOR_RUN_DIR/ready\"; exec sleep 600\n";
    std::fs::write(&program, script).expect("written");
    std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).expect("a program");
    let mut config = config();
    config.policy.lease_ms = 5000;
    config.nodes[1].run_dir = dir.path().to_owned();
    config.failover = Some(Failover {
        service: nbd_server::config::Service::Command(program),
        start_delay: Duration::ZERO,
        stop_timeout: Duration::from_secs(600),
        early: false,
    });
    let mut status = lost();
    status.role = Role::Primary;
    status.limits.lease_ms = 5000;
    status.lease_left_ms = Some(5000);
    let status = Arc::new(Mutex::new(status));
    say(&config, &status);
    let failover = config.failover.as_ref().expect("it is there");
    let mut keeper = Keeper::new(&config, &config.nodes[1], failover).expect("it starts");
    until("the service ignores SIGTERM", || {
        keeper.is_done(false);
        dir.path().join("ready").exists()
    });
    keeper.is_done(true);
    assert!(!keeper.service.is_wanted(), "the clean stop has begun");
    status.lock().expect("nobody panicked").lease_left_ms = Some(0);
    until("the service is killed", || {
        keeper.is_done(true);
        keeper.service.is_stopped()
    });
}

#[test]
fn an_early_start_is_told_primary_only_while_the_lease_runs() {
    let dir = tempfile::TempDir::new().expect("a directory");
    let program = dir.path().join("program");
    let script = "#!/bin/sh\nread -r word; touch \"$REPLICATOR_RUN_DIR/$word\"; exec sleep 60\n";
    std::fs::write(&program, script).expect("written");
    std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).expect("a program");
    let mut config = config();
    config.nodes[1].run_dir = dir.path().to_owned();
    config.failover = Some(Failover {
        service: nbd_server::config::Service::Command(program),
        start_delay: Duration::ZERO,
        stop_timeout: Duration::from_secs(1),
        early: true,
    });
    let mut status = lost();
    status.lease_left_ms = Some(500);
    status.early = Some(nbd_server::admin::EarlyStatus {
        since_ms: 7,
        committed: false,
    });
    let mut released = status.clone();
    released.version = "0.1.0".into();
    assert_eq!(early::phase(&released), None);
    let shared = Arc::new(Mutex::new(status.clone()));
    say(&config, &shared);
    let failover = config.failover.as_ref().expect("it is there");
    let mut keeper = Keeper::new(&config, &config.nodes[1], failover).expect("it starts");
    until("the service is started early", || {
        keeper.is_done(false);
        keeper.early.is_quiet()
    });
    status.role = Role::Primary;
    status.lease_left_ms = Some(0);
    status.early.as_mut().expect("it was set").committed = true;
    *shared.lock().expect("nobody panicked") = status;
    until("the promotion is seen", || {
        keeper.is_done(false);
        keeper.primary_since.is_some()
    });
    assert!(keeper.early.is_quiet(), "it was told after the lease");
    shared.lock().expect("nobody panicked").lease_left_ms = Some(60_000);
    until("it is told once the lease is renewed", || {
        keeper.is_done(false);
        dir.path().join("primary").exists()
    });
}

mod service {
    use super::*;
    use crate::failover::service::Service;
    use nbd_server::config;

    fn program(dir: &tempfile::TempDir, script: &str) -> Service {
        let path = dir.path().join("program");
        std::fs::write(&path, format!("#!/bin/sh\n{script}\n")).expect("written");
        let mode = std::fs::Permissions::from_mode(0o755);
        std::fs::set_permissions(&path, mode).expect("a program");
        let place = dir.path().display().to_string();
        Service::new(&config::Service::Command(path), &[("PLACE", place)])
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
        until("it is stopped", || {
            assert_eq!(service.look(Moment::now()), None);
            service.is_stopped()
        });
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
        let mut said = None;
        until("it has ended", || {
            said = service.look(Moment::now());
            said.is_some()
        });
        assert!(said.expect("it is said").contains("exit status: 3"));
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
        let path = dir.path().join("systemctl");
        let script = "#!/bin/sh\ncd PLACE\necho \"$*\" >> said\n[ ! -e reexec ] || { echo \"$1\" >> missed; exit 1; }\n\
            case $1 in\nstart) [ ! -e broken ] && touch \"active-$2\" ;;\n\
            stop) shift; [ -e broken ] || for u; do while [ -e \"slow-$u\" ]; do sleep 0.02; done; rm -f \"active-$u\"; done ;;\n\
            show) [ ! -e parts ] || cat parts ;;\nis-active) while [ -e hangs ]; do sleep 0.02; done; [ -e \"active-$3\" ] || exit 3 ;;\nesac\n";
        let script = script.replace("PLACE", &dir.path().display().to_string());
        std::fs::write(&path, script).expect("written");
        let mode = std::fs::Permissions::from_mode(0o755);
        std::fs::set_permissions(&path, mode).expect("a program");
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
        until("the first of them is", || {
            assert_eq!(service.look(Moment::now()), None);
            !file("active-srv-pbx.mount").exists()
        });
        assert!(!file("active-pbx.target").exists());
        service.look(Moment::now());
        assert!(!service.is_stopped());
        std::fs::remove_file(file("slow-pbx.service")).expect("removed");
        until("all of it is stopped", || {
            assert_eq!(service.look(Moment::now()), None);
            service.is_stopped()
        });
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
        let run_until = |service: &mut Service, what: &str, is: &dyn Fn(&Service) -> bool| {
            until(what, || {
                assert_eq!(service.look(Moment::now()), None, "{what}");
                is(service)
            });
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
        until("it is stopped", || {
            assert_eq!(service.look(Moment::now()), None);
            service.is_stopped()
        });
        assert!(!active.exists());

        // The unit becomes inactive without being asked to stop.
        service.start().expect("it starts");
        until("it is active", || active.exists());
        std::fs::remove_file(&active).expect("removed");
        let mut said = None;
        until("that is said", || {
            said = service.look(Moment::now());
            said.is_some()
        });
        assert!(said.expect("it is").contains("is no longer active"));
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
        until("it is asked", || {
            assert_eq!(service.look(Moment::now()), None);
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
        let mut said = None;
        until("that is said", || {
            said = service.look(Moment::now());
            said.is_some()
        });
        assert!(said.expect("it is").contains("cannot be started"));
    }
}

#[test]
fn what_was_said_before_a_request_was_answered_shows_nothing_of_what_it_did() {
    let config = config();
    let before = Moment::now();
    let mut asked = Asked::default();
    assert!(asked.is_seen_at(before), "nothing was asked");
    // No `repld` is listening, so the request completes with an error.
    let news = News::start(&config.nodes[0]).expect("a thread");
    asked.ask(&config.nodes[0], Request::Demote { force: true }, &news);
    assert!(!asked.is_seen_at(Moment::now()), "it is under way");
    while asked.is_open() {
        assert!(Moment::now() < before.after(Duration::from_secs(60)));
        sleep(TICK);
        asked.look();
    }
    assert!(!asked.is_seen_at(before));
    assert!(asked.is_seen_at(Moment::now()));
}

#[test]
fn a_shutdown_cancels_a_promotion_that_waits_for_a_vote() {
    let dir = tempfile::TempDir::new().expect("a directory");
    let mut config = config();
    config.nodes[1].run_dir = dir.path().to_owned();
    let failover = Failover {
        service: nbd_server::config::Service::Command("/bin/true".into()),
        start_delay: Duration::ZERO,
        stop_timeout: Duration::from_secs(1),
        early: false,
    };
    // This `repld` answers a promotion only after a demotion.
    let listener = UnixListener::bind(config.nodes[1].admin_socket()).expect("a socket");
    let is_demoted = Arc::new(std::sync::atomic::AtomicBool::new(false));
    let serve = move |mut stream: std::os::unix::net::UnixStream| {
        let asked = BufReader::new(stream.try_clone().expect("a duplicate"));
        for line in asked.lines().map_while(Result::ok) {
            match serde_json::from_str(&line) {
                Ok(Request::Watch) => return,
                Ok(Request::Demote { .. }) => is_demoted.store(true, Ordering::Relaxed),
                Ok(Request::Promote { .. }) => {
                    while !is_demoted.load(Ordering::Relaxed) {
                        sleep(TICK);
                    }
                }
                _ => {}
            }
            let answer = to_line(&Response::Status(Box::new(lost().into()))).expect("a line");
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
    let mut keeper = Keeper::new(&config, &config.nodes[1], &failover).expect("it starts");
    until("a promotion is requested", || {
        keeper.is_done(false);
        keeper.asked.is_promoting()
    });
    until("the shutdown ends", || keeper.is_done(true));
}

#[test]
fn one_outdated_volume_or_a_stall_of_two_seconds_prevents_a_promotion() {
    let outdated = nbd_server::admin::DiskState::Outdated;
    assert_eq!(
        judged(|s| crate::testing::add_volume(s, outdated)),
        Standing::Secondary
    );
    let stalled = [Some(1999), Some(2000), None].map(|ms| judged(|s| s.last_progress_ms = ms));
    assert_eq!(
        stalled,
        [
            Standing::Fit { place: 0 },
            Standing::Secondary,
            Standing::Secondary
        ]
    );
}

#[test]
fn an_early_phase_keeps_the_order_and_lasts_until_the_lease_ends() {
    let early = |left_ms, quorum| {
        judged(|s| {
            s.early = Some(nbd_server::admin::EarlyStatus {
                since_ms: 7,
                committed: false,
            });
            (s.lease_left_ms, s.quorum, s.peers[1].durable_seq) =
                (Some(left_ms), Some(quorum), Some(10));
        })
    };
    assert_eq!(
        [early(1, true), early(0, true), early(1, false)],
        [
            Standing::Early { place: 1 },
            Standing::Fit { place: 1 },
            Standing::Secondary
        ]
    );
}
