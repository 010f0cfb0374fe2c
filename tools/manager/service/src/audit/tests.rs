use std::rc::Rc;

use repl_cluster::host::mount_table;
use repl_cluster::manager::config::service::VolumeMount;

use super::asterisk::Launch;
use super::processes::OpenFile;
use super::*;

const STANDBY: &str = "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n2 1 0:9 / /nas rw - nfs nas:/ rw\n";
const VOLUME: &str =
    "3 1 43:0 / /volume rw - ext4 /dev/nbd0 rw\n4 1 43:0 /pbx /pbx rw - ext4 /dev/nbd0 rw\n";
const CONTAINER: &str =
    "7 6 0:50 / / rw - overlay overlay rw\n8 7 8:1 /pbx/db /data rw - ext4 /dev/sda1 rw\n";

fn table(text: &str) -> Table {
    Table(mount_table::parse(text))
}

fn active() -> String {
    [STANDBY, VOLUME].concat()
}

/// Returns a process that has opened `path` for writing while it had these mounts.
fn writer(name: &str, unit: &str, mounts: &str, path: &str) -> Process {
    let mounts = Rc::new(table(mounts));
    let place = mounts.resolve(path.as_ref()).unwrap();
    let files = vec![OpenFile {
        path: path.into(),
        place,
        is_written: true,
        is_output: false,
    }];
    Process {
        name: name.into(),
        unit: unit.into(),
        files,
        mounts,
        ..Process::default()
    }
}

/// Asserts a part of the finding, or that there is none, and whether a start would end the process.
#[track_caller]
fn expect(stance: Stance, process: Process, part: Option<&str>, is_stopped: bool) {
    let declared = ServiceConfig {
        mounts: vec![VolumeMount {
            volume: "data".into(),
            point: "/volume".into(),
            directories: vec!["/pbx".into()],
        }],
        local: vec!["/own".into()],
        ..ServiceConfig::default()
    };
    let mounts = if stance == Stance::Active {
        active()
    } else {
        STANDBY.to_owned()
    };
    let mut scene = Scene {
        pace: Default::default(),
        layout: Layout::new(table(&mounts), &declared, &[]),
        subject: Subject::new(&declared, stance),
        processes: vec![process],
        containers: Vec::new(),
        units: ServiceUnits::without_members(&["db.service".into()]),
        programs: Programs::parse(
            &[],
            &[repl_base::system::systemd::Properties::parse(
                "ExecStart={ path=db ; argv[]=db ; ignore_errors=no }",
            )],
        ),
        listed_ids: Vec::new(),
        silent_engines: Vec::new(),
        systemd_fault: None,
    };
    let text = scene.process_findings().pop().map(|finding| finding.text);
    assert_eq!(
        text.as_ref()
            .map(|text| text.contains(part.unwrap_or_default())),
        part.map(|_| true),
        "{text:?}"
    );
    assert_eq!(!scene.strays().is_empty(), is_stopped);
    scene.systemd_fault = Some("no bus".into());
    scene.confirmed_findings().unwrap_err();
}

#[test]
fn only_lasting_data_on_a_local_disk_is_a_finding() {
    let member = |path| writer("db", "db.service", &active(), path);
    expect(Stance::Active, member("/pbx/rows"), None, true);
    for path in [
        "/tmp/x",
        "/var/log/x",
        "/home/x.log",
        "/nas/x",
        "/own/x",
        "/var/lib/replicator-compose/pbx.new",
    ] {
        expect(Stance::Active, member(path), None, false);
    }
    expect(
        Stance::Active,
        member("/pbx2/rows"),
        Some("writes to /pbx2/rows"),
        false,
    );
}

#[test]
fn the_local_copy_is_recognised_below_the_volume_and_in_other_namespaces() {
    let covered = Process {
        mounts: table(&active()).into(),
        ..writer("db", "", STANDBY, "/pbx/rows")
    };
    expect(Stance::Active, covered, Some("own copy of /pbx/rows"), true);
    expect(
        Stance::Active,
        writer("db", "db.service", STANDBY, "/tmp/x"),
        Some("own copy of /pbx,"),
        false,
    );
    let container = |mounts| Process {
        container: Some("id".into()),
        ..writer("app", "", mounts, "/pbx/rows")
    };
    expect(
        Stance::Active,
        container(CONTAINER),
        Some("own copy of /pbx/db,"),
        false,
    );
    expect(
        Stance::Active,
        container(&CONTAINER.replace("/data rw", "/data ro")),
        None,
        false,
    );
}

#[test]
fn a_process_outside_the_units_is_stopped_only_with_two_signs() {
    let other = |name, path, has_port| Process {
        has_port,
        ..writer(name, "session-1.scope", STANDBY, path)
    };
    expect(
        Stance::Standby,
        other("db", "/second/rows", false),
        None,
        false,
    );
    expect(
        Stance::Standby,
        other("proxy", "/second/rows", true),
        None,
        false,
    );
    expect(
        Stance::Standby,
        other("vi", "/pbx/rows", false),
        Some("own copy"),
        false,
    );
    expect(
        Stance::Standby,
        other("db", "/pbx/rows", false),
        Some("own copy"),
        true,
    );
    expect(
        Stance::Standby,
        other("app", "/pbx/rows", true),
        Some("own copy"),
        true,
    );
    expect(
        Stance::Standby,
        other("db", "/tmp/x", true),
        Some("runs although"),
        true,
    );
    expect(
        Stance::Active,
        writer("vi", "", &active(), "/pbx/rows"),
        None,
        false,
    );
    expect(
        Stance::Active,
        writer("db", "", &active(), "/pbx/rows"),
        Some("outside the units"),
        true,
    );
}

#[test]
fn a_later_mount_hides_an_inner_one() {
    let hidden = [
        STANDBY,
        "5 1 8:2 / /pbx/in rw - ext4 /dev/sda2 rw\n",
        VOLUME,
    ]
    .concat();
    let path = Path::new("/pbx/in/x");
    assert_eq!(table(&hidden).resolve(path), table(&active()).resolve(path));
}

#[test]
fn a_client_or_a_second_instance_of_asterisk_is_not_a_launch() {
    for (name, line, launch) in [
        (
            "asterisk",
            "/usr/sbin/asterisk -f -U asterisk -vvvg -c",
            Some(Launch::Server),
        ),
        (
            "safe_asterisk",
            "/bin/sh /usr/sbin/safe_asterisk -U asterisk",
            Some(Launch::Server),
        ),
        (
            "php",
            "php /usr/sbin/fwconsole -q restart",
            Some(Launch::Console),
        ),
        ("php", "php /usr/sbin/fwconsole pm2 restart", None),
        ("asterisk", "asterisk -vvvr", None),
        ("asterisk", "rasterisk x uptime", None),
        ("asterisk", "/bin/sh /etc/init.d/asterisk status", None),
        ("asterisk", "asterisk -C /lab/asterisk.conf", None),
    ] {
        let words = Vec::from_iter(line.split(' ').map(str::to_owned));
        assert_eq!(Launch::parse(name, &words), launch, "{line}");
    }
}

#[test]
fn only_the_pm2_of_freepbx_is_a_helper() {
    let is_pm2 = |name, dir: &str| asterisk::is_pm2(name, || Some(dir.into()));
    let modules = "/var/www/html/admin/modules/pm2/node";
    assert!(is_pm2("PM2 v4.5.0: God", modules));
    assert!(is_pm2("PM2 v4.5.0: God", &format!("{modules} (deleted)")));
    assert!(!is_pm2("PM2 v4.5.0: God", "/var/www/html/shop"));
    assert!(!is_pm2("bash", modules));
}

#[test]
fn links_are_followed_up_to_a_file_system_that_may_hang() {
    let root = tempfile::tempdir().unwrap();
    let root = root.path().canonicalize().unwrap();
    std::fs::create_dir(root.join("nas")).unwrap();
    for (link, target) in [
        ("spool", "./nas/calls"),
        ("nas/calls", "../missing"),
        ("loop", "loop"),
    ] {
        std::os::unix::fs::symlink(target, root.join(link)).unwrap();
    }
    let remote = STANDBY.replace(" /nas ", &format!(" {}/nas ", root.display()));
    assert_eq!(
        table(STANDBY).real(&root.join("spool/x")),
        root.join("missing/x")
    );
    assert_eq!(
        table(&remote).real(&root.join("spool/x")),
        root.join("nas/calls/x")
    );
    assert_eq!(table(STANDBY).real(&root.join("loop")), root.join("loop"));
}

#[test]
fn a_host_that_cannot_be_read_is_neither_clean_nor_a_standby() {
    repl_testing::alone(|| {
        let (declared, dir) = (ServiceConfig::default(), tempfile::tempdir().unwrap());
        let is_standby = || places::is_standby(&declared, dir.path());
        let subject = Subject::current(&declared, dir.path()).unwrap().unwrap();
        assert_eq!((subject.audit(), is_standby()), (Ok(Vec::new()), true));
        repl_testing::without_descriptors(|| {
            subject.audit().unwrap_err();
            subject.writer().unwrap_err();
            repl_base::system::shortage::or_gone(procfs::net::udp6()).unwrap_err();
            assert!(!is_standby());
        });
        std::fs::write(
            repl_cluster::manager::node::service_run::path(dir.path()),
            "{",
        )
        .unwrap();
        Subject::current(&declared, dir.path()).unwrap_err();
        assert!(!is_standby());
    });
}
