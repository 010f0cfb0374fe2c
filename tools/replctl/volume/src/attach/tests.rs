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
            repl_cluster::node::attached::device_of(state.name()),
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
fn the_lock_on_a_device_is_exclusive() {
    // Only root can open the file of the locks.
    if !nix::unistd::geteuid().is_root() {
        return;
    }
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
    let found = block::mounts_in(table, "43:0");
    let found = Vec::from_iter(found.iter().map(|m| (&*m.point, &*m.kind, m.is_writable)));
    assert_eq!(found, [(Path::new("/srv/my disk"), "xfs", false)]);
    assert!(block::mounts_in(table, "43:16")[0].is_writable);
}

pub(super) fn request<'a>(volume: &'a str, socket: &'a Path) -> AttachRequest<'a> {
    AttachRequest {
        volume,
        socket,
        device: Path::new("/no-such-directory/device"),
        sectors: Sectors::Given(4096),
        read_only: false,
    }
}

pub(super) fn leased(socket: &Path) -> attachment::Attachment {
    attachment::Attachment {
        lease: serde_json::from_str(r#"{"number": 3, "export": "db@history@3"}"#).unwrap(),
        socket: socket.to_owned(),
        block_size: 4096,
        follows: None,
        adopted: None,
    }
}

/// Makes a holder seem to run while the file is open. It has no pid, so do not stop or replace it.
pub(super) fn holder_with(state: &State, connected: bool, problem: &str) -> std::fs::File {
    use repl_cluster::node::attached::holder::{Report, write_lock};
    let file = std::fs::File::create(state.holder_lock()).unwrap();
    nix::fcntl::fcntl(&file, nix::fcntl::FcntlArg::F_OFD_SETLK(&write_lock())).unwrap();
    let report = Report {
        connected,
        problem: problem.to_owned(),
        ..Report::default()
    };
    state.record_report(&report).unwrap();
    file
}

#[test]
fn a_block_has_512_or_4096_bytes() {
    let sizes = ["512", "4096", "1024", ""].map(|text| block_size(text).ok());
    assert_eq!(sizes, [Some(512), Some(4096), None, None]);
}

#[test]
fn a_volume_has_one_lock_by_whichever_path_its_socket_is_named() {
    let dir = tempfile::tempdir().unwrap();
    let [socket, link, other] = ["socket", "link", "other"].map(|name| dir.path().join(name));
    std::fs::write(&socket, "").unwrap();
    std::os::unix::fs::symlink(&socket, &link).unwrap();
    let name = request("db", &socket).lock_name();
    assert_eq!(request("db", &link).lock_name(), name);
    assert_ne!(request("rec", &socket).lock_name(), name);
    assert_ne!(request("db", &other).lock_name(), name);
}

#[test]
fn a_program_gives_its_trimmed_output_or_all_that_it_printed() {
    let sh = |line: &str| run("sh", &["-c".as_ref(), line.as_ref()]).map_err(|f| f.to_string());
    assert_eq!(sh("echo loop7; echo noise >&2").unwrap(), "loop7");
    assert!(
        sh("echo out; echo err >&2; exit 3")
            .unwrap_err()
            .ends_with("outerr")
    );
}

#[test]
fn each_volume_keeps_the_sector_size_that_it_had_under_drbd() {
    let site = repl_testing::Site::new("a");
    assert_eq!(former_sector_bytes(site.node(), "db"), None);
    let text = r#"{"resource": "r0", "sector_bytes": {"db": 4096, "rec": 512}}"#;
    std::fs::write(
        repl_cluster::node::migration::record_path(site.node()),
        text,
    )
    .unwrap();
    let sizes = ["db", "rec", "new"].map(|volume| former_sector_bytes(site.node(), volume));
    assert_eq!(sizes, [Some(4096), Some(512), None]);
}

#[test]
fn a_device_without_a_size_is_not_usable() {
    let dir = tempfile::tempdir().unwrap();
    let device = dir.path().join("device");
    assert!(!is_usable(&device));
    for (contents, expected) in [("", false), ("x", true)] {
        std::fs::write(&device, contents).unwrap();
        assert_eq!(is_usable(&device), expected);
    }
}

#[test]
fn only_a_service_is_a_unit_of_repld_in_any_hierarchy() {
    assert!(detach::is_repld_unit(
        "2:cpu:/\n1:name=systemd:/system.slice/repld.service\n"
    ));
    assert!(!detach::is_repld_unit("0::/user.slice/repld-test.scope\n"));
    assert!(!detach::is_repld_unit("0::/repld.service/other.service\n"));
}

#[test]
fn a_record_has_the_volume_and_the_socket_on_a_line_each() {
    let text = State::text(&request("db", Path::new("/srv/nbd.sock")));
    assert_eq!(text, "db\n/srv/nbd.sock\n");
}
