//! The notify command, against a data thread that the test plays.

use std::path::PathBuf;

use super::*;
use crate::config::Notify;

/// A command that writes down what it is told, a line each, and then waits until the file `go` is there.
fn told(dir: &TempDir) -> (Notify, PathBuf) {
    let (command, place) = (dir.path().join("notify"), dir.path().display().to_string());
    let script = format!(
        "#!/bin/sh\necho \"$1|$REPLICATOR_RESOURCE|$REPLICATOR_NODE|$REPLICATOR_OLD_HEALTH|$REPLICATOR_HEALTH|$REPLICATOR_REASON|$REPLICATOR_CONFIG\" >> {place}/told\n\
         while [ -d {place} ] && [ ! -e {place}/go ]; do sleep 0.02; done\n"
    );
    std::fs::write(&command, script).unwrap();
    std::fs::set_permissions(&command, std::fs::Permissions::from_mode(0o755)).unwrap();
    let notify = Notify {
        command,
        after: Duration::ZERO,
        timeout: WAIT,
    };
    (notify, dir.path().join("told"))
}

fn turn(daemon: &Daemon, health: Health, reason: &str) {
    daemon.publish(|snapshot| {
        snapshot.view.role = Role::Secondary;
        snapshot.view.health = health;
        snapshot.view.health_reason = reason.into();
    });
}

/// The lines of a file, once one of them has this in it.
fn lines_with(file: &Path, fragment: &str) -> Vec<String> {
    let began = Instant::now();
    loop {
        let text = std::fs::read_to_string(file).unwrap_or_default();
        if text.ends_with('\n') && text.contains(fragment) {
            return text.lines().map(str::to_owned).collect();
        }
        assert!(began.elapsed() < WAIT, "no {fragment:?} in {text:?}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn each_change_of_health_is_told_one_after_the_other() {
    let dir = TempDir::new().unwrap();
    let mut config = Config::clone(&config(&dir, 2));
    let (notify, told) = told(&dir);
    config.notify = Some(notify);
    let daemon = Daemon::start(&Arc::new(config), 0);
    // It is not well when it starts: the data thread has not moved.
    let lines = lines_with(&told, "is down");
    assert!(lines[0].starts_with("pbx on a is down: "), "{lines:?}");
    assert!(lines[0].contains("|pbx|a||down|"), "{lines:?}");
    assert!(lines[0].ends_with("|pbx.toml"), "{lines:?}");

    // The command hangs. Operators do not wait, and of what waits for it the newest is kept.
    for _ in 0..10 {
        turn(&daemon, Health::Degraded, "b is behind");
        health_is(&daemon, Health::Degraded);
        turn(&daemon, Health::Ok, "");
        health_is(&daemon, Health::Ok);
    }
    assert_eq!(lines_with(&told, "is down").len(), 1);
    std::fs::write(dir.path().join("go"), "").unwrap();
    turn(&daemon, Health::Degraded, "the last\none");
    let lines = lines_with(&told, "the last one");
    assert!(lines.len() <= 7, "{lines:?}");
    let last = "pbx on a is degraded, was ok: the last one|pbx|a|ok|degraded|the last one|pbx.toml";
    assert_eq!(lines.last().map(String::as_str), Some(last));
}

/// Waits until that is seen by operators, and so by whoever watches the health.
fn health_is(daemon: &Daemon, health: Health) {
    let mut watch = daemon.client();
    watch.send(&Request::Watch).unwrap();
    let began = Instant::now();
    while !matches!(watch.next(Some(WAIT)).unwrap(), Response::Status(s) if s.health == health) {
        assert!(began.elapsed() < WAIT);
    }
}

#[test]
fn a_command_that_can_not_be_run_or_does_not_end_disturbs_nobody() {
    let dir = TempDir::new().unwrap();
    let mut config = Config::clone(&config(&dir, 1));
    let (notify, told) = told(&dir);
    config.notify = Some(Notify {
        timeout: Duration::from_millis(100),
        ..notify
    });
    let daemon = Daemon::start(&Arc::new(config), 0);
    lines_with(&told, "is down");
    // The first call never ends by itself, and is killed.
    turn(&daemon, Health::Degraded, "next");
    lines_with(&told, "next");
    std::fs::remove_file(dir.path().join("notify")).unwrap();
    turn(&daemon, Health::Ok, "");
    health_is(&daemon, Health::Ok);
}
