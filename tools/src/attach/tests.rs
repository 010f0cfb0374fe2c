use super::probe::Answer;
use super::*;

fn method(device: &str) -> Method {
    Method::Auto.of(Path::new(device))
}

#[test]
fn only_nbd_device_names_select_the_kernel_client_by_default() {
    assert_eq!(method("/dev/nbd0"), Method::Kernel);
    assert_eq!(method("/dev/nbd15"), Method::Kernel);
    for device in [
        "/dev/nbd",
        "/dev/nbd0p1",
        "/dev/pbx",
        "/run/x/nbd0",
        "/dev/mapper/nbd0",
    ] {
        assert_eq!(method(device), Method::Fuse, "{device}");
    }
    assert_eq!(Method::Fuse.of(Path::new("/dev/nbd0")), Method::Fuse);
}

#[test]
fn devices_with_different_names_share_no_state() {
    let names = ["/dev/a-b", "/dev/a/b", "/dev/a%2db", "/dev/a", "/a"];
    let dirs: std::collections::BTreeSet<_> = names
        .iter()
        .map(|name| State::of(Path::new(name)).mount())
        .collect();
    assert_eq!(dirs.len(), names.len());
}

#[test]
fn the_record_directory_name_encodes_the_device() {
    for name in ["/dev/nbd0", "/dev/a-b", "/dev/a/b", "/dev/a%2db", "/a%25"] {
        let state = State::of(Path::new(name));
        assert_eq!(
            nbd_server::attached::device_of(state.name()),
            Path::new(name)
        );
    }
}

#[test]
fn a_file_belongs_to_the_innermost_mount() {
    let mounts = "\
        21 1 0:20 / / rw - ext4 /dev/sda1 rw\n\
        46 21 0:41 / /run/a/fuse rw,nosuid shared:9 - fuse /dev/fuse rw\n\
        47 46 0:42 / /run/a/fuse/tmp rw - tmpfs none rw\n";
    let mount = |file| fuse::mount_of(mounts, Path::new(file));
    assert_eq!(mount("/run/a/fuse/volume"), Some("/run/a/fuse".into()));
    let mounts = "46 21 0:41 / /run/my\\040disk/fuse rw - fuse /dev/fuse rw\n";
    assert!(fuse::mount_of(mounts, Path::new("/run/my disk/fuse/volume")).is_some());
    for file in ["/run/a/fuse2/volume", "/run/a/fuse/tmp/file", "/image"] {
        assert_eq!(mount(file), None, "{file}");
    }
}

#[test]
fn a_probe_distinguishes_a_hang_from_read_errors() {
    let dir = tempfile::tempdir().expect("a directory");
    let absent = dir.path().join("absent");
    assert_eq!(probe::test_reads(&absent, 0), Answer::Errors);
    // Opening a FIFO without a writer blocks, like a read from a suspended device.
    let silent = dir.path().join("silent");
    nix::unistd::mkfifo(&silent, nix::sys::stat::Mode::S_IRWXU).expect("a pipe");
    assert_eq!(probe::test_reads(&silent, 0), Answer::TimedOut);
    assert_eq!(probe::read_chunk(&silent, 0), None);
}

#[test]
fn the_lock_on_a_device_is_exclusive() {
    let device = Path::new("/run/no-such-directory/locked");
    let held = Lock::take(device, Instant::now());
    assert!(held.is_some());
    assert!(Lock::take(device, Instant::now()).is_none());
    assert!(Lock::take(Path::new("/run/other"), Instant::now()).is_some());
    drop(held);
    assert!(Lock::take(device, Instant::now()).is_some());
}

#[test]
fn detach_succeeds_if_nothing_is_attached() {
    let args = DetachArgs {
        device: PathBuf::from("/run/no-such-directory/no-such-device"),
        force: false,
        timeout: 0,
    };
    detach(&args).expect("detach succeeds");
}

#[test]
fn a_bare_nbd_name_means_the_kernels_device() {
    let path = |name: &str| absolute(Path::new(name)).expect("a path");
    assert_eq!(path("nbd0"), Path::new("/dev/nbd0"));
    let here = std::env::current_dir().expect("a directory");
    for (typed, name) in [("./nbd0", "nbd0"), ("nbd", "nbd"), ("disk", "disk")] {
        assert_eq!(path(typed), here.join(name));
    }
}

#[test]
fn only_a_unit_of_repld_defers_to_a_restart() {
    let is_repld = |unit: &str| detach::is_repld_unit(&format!("0::/system.slice/{unit}\n"));
    assert!(is_repld("system-repld.slice/repld@pbx.service"));
    assert!(!is_repld("pbx-disk.service"));
    assert!(!is_repld("replicator-failover@pbx.service"));
}

#[test]
fn a_mount_has_its_type_and_its_mode() {
    let table = "\
        21 1 43:16 / /srv rw - ext4 /dev/nbd1 rw\n\
        46 21 43:0 / /srv/my\\040disk ro,relatime shared:9 - xfs /dev/nbd0 rw\n";
    let expected = block::Mount {
        point: "/srv/my disk".to_owned(),
        kind: "xfs".to_owned(),
        is_writable: false,
    };
    assert_eq!(block::mounts_in(table, "43:0"), [expected]);
    assert!(block::mounts_in(table, "43:16")[0].is_writable);
}
