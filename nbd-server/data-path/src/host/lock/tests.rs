use std::os::unix::fs::PermissionsExt;
use std::sync::Mutex;

use tempfile::TempDir;

use super::*;

fn quiet(_: &str) {}

fn claimed(path: &Path) -> File {
    let mut options = OpenOptions::new();
    claim(path, options.read(true).write(true), 0, &quiet).unwrap()
}

#[test]
fn a_claim_ends_with_the_last_duplicate_of_its_descriptor() {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("store");
    File::create(&path).unwrap();
    assert_eq!(user(&path), None);
    let file = claimed(&path);
    let other = file.try_clone().unwrap();
    drop(file);
    // The duplicate stands for an operation in flight, which also keeps the claim.
    assert!(user(&path).is_some());
    drop(other);
    assert_eq!(user(&path), None);
    drop(claimed(&path));
}

#[test]
fn waiting_for_a_claimed_file_is_reported_once_and_then_fails() {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("store");
    File::create(&path).unwrap();
    let _held = claimed(&path);
    let reported = Mutex::new(Vec::new());
    let report = |text: &str| reported.lock().unwrap().push(text.to_owned());
    let refused = await_quiet(&path, &report).unwrap_err();
    assert!(
        refused.to_string().starts_with(&path.display().to_string()),
        "{refused}"
    );
    let reported = reported.into_inner().unwrap();
    assert_eq!(reported.len(), 1, "reports are rate-limited: {reported:?}");
    assert!(reported[0].contains("store"), "{reported:?}");
}

#[test]
fn a_missing_file_has_no_user() {
    let nowhere = Path::new("/nowhere/store");
    assert_eq!(user(nowhere), None);
    await_quiet(nowhere, &quiet).unwrap();
}

#[test]
fn the_holder_of_a_lock_is_found_among_others() {
    let locks = "1: POSIX  ADVISORY  WRITE 11 08:01:77 0 EOF\n\
                 2: FLOCK  ADVISORY  WRITE 12 08:02:77 0 EOF\n\
                 3: FLOCK  ADVISORY  READ 13 08:01:77 0 EOF\n\
                 3: -> FLOCK  ADVISORY  WRITE 14 08:01:77 0 EOF\n\
                 4: FLOCK  ADVISORY  WRITE 0 00:05:9 0 EOF\n";
    let locks = &<Locks as procfs::FromRead>::from_read(locks.as_bytes()).unwrap();
    let device = |major, minor| nix::sys::stat::makedev(major, minor);
    assert_eq!(lock_holder(locks, (device(8, 1), 77)), Some(13));
    assert_eq!(lock_holder(locks, (device(8, 2), 77)), Some(12));
    assert_eq!(lock_holder(locks, (device(0, 99), 77)), Some(12));
    assert_eq!(lock_holder(locks, (device(0, 5), 9)), Some(0));
    assert_eq!(lock_holder(locks, (device(8, 1), 7)), None);
}

#[test]
fn probing_the_directory_lock_does_not_make_taking_it_fail() {
    let dir = TempDir::new().unwrap();
    drop(DataDirLock::take(dir.path(), &quiet).unwrap());
    // Probe the lock as `replctl check` does, but keep it until `take` reports that it waits.
    let probe = File::open(dir.path().join("lock")).unwrap();
    probe.try_lock_shared().unwrap();
    let probe = Mutex::new(Some(probe));
    let report = |_: &str| drop(probe.lock().unwrap().take());
    let _held = DataDirLock::take(dir.path(), &report).unwrap();
    let refused = DataDirLock::take(dir.path(), &quiet).unwrap_err();
    assert!(matches!(refused, LockError::Held { .. }), "{refused}");
}

#[test]
fn the_directory_lock_is_taken_from_a_holder_that_is_just_ending() {
    let dir = TempDir::new().unwrap();
    let held = Mutex::new(Some(DataDirLock::take(dir.path(), &quiet).unwrap()));
    let report = |_: &str| drop(held.lock().unwrap().take());
    DataDirLock::take(dir.path(), &report).unwrap();
}

#[test]
fn a_long_wait_for_a_killed_process_does_not_use_up_the_grace_period() {
    let mut backoff = Backoff::new("store".as_ref(), &quiet);
    backoff.since -= GRACE_PERIOD;
    assert!(!backoff.has_been_in_use_for(GRACE_PERIOD));
}

#[test]
fn a_process_with_an_invalid_utf8_name_counts_as_running() {
    let dir = TempDir::new().unwrap();
    // The kernel truncates the name to 15 bytes, in the middle of a UTF-8 character.
    let program = dir
        .path()
        .join("\u{43a}\u{43e}\u{43f}\u{438}\u{440}\u{43e}\u{432}\u{430}\u{43d}\u{438}\u{435}");
    std::fs::write(&program, "#!/bin/sh\nread _\n").unwrap();
    std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).unwrap();
    let mut command = std::process::Command::new(&program);
    let mut child = command.stdin(std::process::Stdio::piped()).spawn().unwrap();
    let name = process_name(i32::try_from(child.id()).unwrap());
    drop(child.stdin.take());
    child.wait().unwrap();
    assert!(name.is_some());
}

#[test]
fn a_claimed_file_has_the_lock_that_keeps_qemu_from_writing() {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("store");
    let other = File::create(&path).unwrap();
    let is_locked = || {
        let mut lock = libc::flock {
            l_type: libc::F_WRLCK.try_into().unwrap(),
            l_whence: 0,
            l_start: 201,
            l_len: 1,
            l_pid: 0,
        };
        fcntl(&other, FcntlArg::F_OFD_GETLK(&mut lock)).unwrap();
        i32::from(lock.l_type) != libc::F_UNLCK
    };
    assert!(!is_locked());
    let _claim = claimed(&path);
    assert!(is_locked());
}
