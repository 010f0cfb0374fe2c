//! Tests of the `[notify]` command.

use std::path::PathBuf;

use repl_cluster::config::Notify;

use super::*;

/// Creates a command that logs each notification as a line, and then waits for the file `go`.
fn logging_command(dir: &TempDir) -> (Notify, PathBuf) {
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

fn set_health(daemon: &Daemon, health: Health, reason: &str) {
    daemon.publish(|snapshot| {
        snapshot.view.role = Role::Secondary;
        snapshot.view.health = health;
        snapshot.view.health_reason = reason.into();
    });
}

/// Waits until a line of the file contains `fragment`, and returns all lines.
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
fn changes_of_health_are_reported_in_order() {
    let dir = TempDir::new().unwrap();
    let mut config = Config::clone(&config(&dir, 2));
    let (notify, logging_command) = logging_command(&dir);
    config.notify = Some(notify);
    let daemon = Daemon::start(&Arc::new(config), 0);
    // The node starts as `down`, because the data thread has published no snapshot.
    let lines = lines_with(&logging_command, "is down");
    assert!(lines[0].starts_with("pbx on a is down: "), "{lines:?}");
    assert!(lines[0].contains("|pbx|a||down|"), "{lines:?}");
    assert!(lines[0].ends_with("|pbx.toml"), "{lines:?}");

    // While the command hangs, status requests are answered and the newest changes stay queued.
    for _ in 0..10 {
        set_health(&daemon, Health::Degraded, "b is behind");
        await_health(&daemon, Health::Degraded);
        set_health(&daemon, Health::Ok, "");
        await_health(&daemon, Health::Ok);
    }
    assert_eq!(lines_with(&logging_command, "is down").len(), 1);
    std::fs::write(dir.path().join("go"), "").unwrap();
    set_health(&daemon, Health::Degraded, "the last\none");
    let lines = lines_with(&logging_command, "the last one");
    assert!(lines.len() <= 7, "{lines:?}");
    let last = "pbx on a is degraded, was ok: the last one|pbx|a|ok|degraded|the last one|pbx.toml";
    assert_eq!(lines.last().map(String::as_str), Some(last));
}

/// Waits until the status shows this health.
fn await_health(daemon: &Daemon, health: Health) {
    let mut watch = daemon.client();
    watch.submit(&Request::Watch).unwrap();
    let began = Instant::now();
    while !matches!(watch.receive(Some(WAIT)).unwrap(), Response::Status(s) if s.health == health) {
        assert!(began.elapsed() < WAIT);
    }
}

#[test]
fn a_notify_command_that_cannot_run_or_hangs_blocks_nothing() {
    let dir = TempDir::new().unwrap();
    let mut config = Config::clone(&config(&dir, 1));
    let (notify, logging_command) = logging_command(&dir);
    config.notify = Some(Notify {
        timeout: Duration::from_millis(100),
        ..notify
    });
    let daemon = Daemon::start(&Arc::new(config), 0);
    lines_with(&logging_command, "is down");
    // The first call never exits, and is killed.
    set_health(&daemon, Health::Degraded, "next");
    lines_with(&logging_command, "next");
    std::fs::remove_file(dir.path().join("notify")).unwrap();
    set_health(&daemon, Health::Ok, "");
    await_health(&daemon, Health::Ok);
}
