//! Makes a standby start its `auto-failover` again once the command that has stopped it is gone.
//!
//! ```text
//! the command's lock ──► heartbeats ──► ssh ──► a lock on the standby ──► its rescue unit
//! ```
//!
//! The heartbeats end with the command and its children, with its host, or with the network. An early
//! start is safe: `auto-failover` needs the lease, and obeys `maintenance` and `service stop`.

use std::io;
use std::os::unix::fs::FileExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use repl_base::Failure;
use repl_base::nodes::ssh::Login;
use repl_base::procedure::{Rescue, check_interrupt};
use repl_base::system::programs::{ANSWER, wait_until};
use repl_cluster::config::Config;
use repl_cluster::host::shell::quoted;

use super::remote_file::word;
use super::step::failover_unit;

/// The time without a heartbeat after which the command counts as gone.
const SILENCE: Duration = Duration::from_secs(15);
/// Prints a heartbeat each second, while the file `$0` is locked.
const HEARTBEATS: &str = r#"while flock -s -w 1 "$0" true; [ $? = 1 ]; do echo .; done"#;
/// This script can outlive the command, and must not undo the start by the rescue or by [`RELEASE`].
/// So it takes the locks of both, and needs the rescue's file.
const STOP: &str = r#"exec 9< "$lock" 8< "$file"; flock -s 9; flock 8
    [ -e "$file" ]; systemctl stop "$unit""#;
const RELEASE: &str = r#"if [ -e "$file" ]; then exec 8< "$file"; flock 8; fi
    systemctl start "$unit"; rm -f "$link" "$file"; sync "${file%/*}""#;
/// The way back for the unit `$0` if that was enabled. Only a later command can have disabled it.
const RESUME: &str = r#"case $(systemctl is-enabled "$0") in disabled | masked*) ;; *) systemctl start "$0" ;; esac"#;
const HELD: &str = "-- held --";
const OUTPUT_BYTES_MAX: usize = 1 << 16;

fn standby_lock(config: &Config) -> PathBuf {
    let instance = config.file.file_stem().unwrap_or_default().display();
    format!("/run/replicator-{instance}-adjust.lock").into()
}

/// Returns the rescue, and the unit that it starts.
fn rescue(config: &Config, is_enabled: bool) -> Option<(Rescue, String)> {
    let unit = failover_unit(config)?;
    let start = match is_enabled {
        true => ["sh", "-c", RESUME, &unit].map(String::from).into(),
        false => ["systemctl", "start", &unit].map(String::from).into(),
    };
    Some((
        Rescue::new(config, "adjust", &standby_lock(config), start)?,
        unit,
    ))
}

pub(super) fn arm(config: &Config, login: &Login<'_>) -> Result<(), Failure> {
    let ask = |unit: String| login.holds(&format!("systemctl -q is-enabled {}", quoted(&unit)));
    let is_enabled = failover_unit(config).map_or(Ok(false), ask)?;
    let Some((rescue, _)) = rescue(config, is_enabled) else {
        return Ok(());
    };
    hold(login, &super::lock_path(config), &standby_lock(config))
        .map_err(|why| login.failed(format!("cannot take the lock of the rescue: {why}")))?;
    let (file, link, unit) = (
        word(&rescue.file()),
        word(&rescue.link()),
        quoted(&rescue.unit),
    );
    let text = quoted(&rescue.text());
    let script = format!(
        r#"f={file} l={link}; umask 22; printf %s {text} > "$f.new"; sync "$f.new"; mv "$f.new" "$f"
        mkdir -p "${{l%/*}}"; ln -sf "$f" "$l"; sync "${{f%/*}}" "${{l%/*}}"
        systemctl reset-failed {unit} 2> /dev/null || :; systemctl restart {unit}"#
    );
    login.run(&script, b"").map(drop)
}

pub(super) fn stop(config: &Config, login: &Login<'_>) -> Result<(), Failure> {
    switch(config, login, STOP)
}

pub(super) fn release(config: &Config, login: &Login<'_>) -> Result<(), Failure> {
    switch(config, login, RELEASE)
}

fn switch(config: &Config, login: &Login<'_>, script: &str) -> Result<(), Failure> {
    let Some((rescue, unit)) = rescue(config, false) else {
        return Ok(());
    };
    let (file, link, unit) = (word(&rescue.file()), word(&rescue.link()), quoted(&unit));
    let lock = word(&standby_lock(config));
    let script = format!("file={file} link={link} unit={unit} lock={lock}; {script}");
    login.run(&script, b"").map(drop)
}

/// Returns the script that holds `lock` while heartbeats arrive. The lock is shared, because the
/// holder of an interrupted run may still exist.
fn holder(lock: &Path, silence: Duration) -> String {
    format!(
        r#"umask 77; exec 9>> {}; flock -s 9; echo {HELD}
        while timeout {} sh -c 'read -r beat'; do :; done"#,
        word(lock),
        silence.as_secs_f32()
    )
}

/// Locks `theirs` on the login's host for as long as `ours` is locked on this one.
fn hold(login: &Login<'_>, ours: &Path, theirs: &Path) -> io::Result<()> {
    let ((reader, writer), log) = (io::pipe()?, tempfile::tempfile()?);
    // Both leave the terminal's process group, so that they outlast a hangup as the way back does.
    let mut heart = Command::new("sh")
        .args(["-c", HEARTBEATS])
        .arg(ours)
        .stdin(Stdio::null())
        .stdout(writer)
        .stderr(Stdio::null())
        .process_group(0)
        .spawn()?;
    let mut session = login
        .command(&holder(theirs, SILENCE))
        .stdin(reader)
        .stdout(log.try_clone()?)
        .stderr(log.try_clone()?)
        .process_group(0)
        .spawn()?;
    let output = || {
        let mut bytes = vec![0; OUTPUT_BYTES_MAX];
        let length = log.read_at(&mut bytes, 0).unwrap_or(0);
        String::from_utf8_lossy(&bytes[..length]).trim().to_owned()
    };
    wait_until(ANSWER, || {
        output().contains(HELD)
            || !matches!(session.try_wait(), Ok(None))
            || check_interrupt().is_err()
    });
    std::thread::Builder::new().spawn(move || (heart.wait(), session.wait()))?;
    check_interrupt().map_err(|failure| io::Error::other(failure.line()))?;
    match output() {
        text if text.contains(HELD) => Ok(()),
        text if text.is_empty() => Err(io::Error::other("the host does not answer")),
        text => Err(io::Error::other(text)),
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use repl_testing::Site;

    use super::*;

    #[test]
    fn the_rescue_does_not_start_a_unit_that_was_disabled_since() {
        for (state, expected) in [
            ("enabled", "start\n"),
            ("", "start\n"),
            ("disabled", ""),
            ("masked", ""),
        ] {
            let script = format!(
                "systemctl() {{ [ $1 = start ] && echo start || echo {state}; }}; {RESUME}"
            );
            let output = Command::new("sh")
                .args(["-c", &script, "unit"])
                .output()
                .unwrap();
            assert!(
                output.status.success() && output.stdout == expected.as_bytes(),
                "{state}"
            );
        }
    }

    #[test]
    fn the_standbys_lock_lasts_as_long_as_that_of_the_command() {
        let site = Site::new("a");
        let login = Login::open(&site.config, site.node(), site.node()).unwrap();
        let (ours, theirs) = (site.path("ours"), site.path("theirs"));
        let lock = File::create(&ours).unwrap();
        lock.lock().unwrap();
        assert!(hold(&login, &ours, &site.path("no/such")).is_err());
        hold(&login, &ours, &theirs).unwrap();
        let theirs = File::open(theirs).unwrap();
        assert!(theirs.try_lock().is_err());
        lock.unlock().unwrap();
        wait_until(SILENCE / 2, || theirs.try_lock().is_ok());
        theirs.try_lock().unwrap();
    }

    #[test]
    fn a_connection_that_is_open_but_silent_gives_the_lock_up() {
        let site = Site::new("a");
        let script = holder(&site.path("lock"), Duration::from_millis(50));
        let mut sh = Command::new("sh");
        let mut sh = sh
            .args(["-ec", &script])
            .stdin(Stdio::piped())
            .spawn()
            .unwrap();
        wait_until(ANSWER, || sh.try_wait().unwrap().is_some());
        assert!(sh.try_wait().unwrap().unwrap().success());
    }
}
