use std::os::unix::net::UnixDatagram;

use super::*;
use crate::admin::Severity;
use crate::fixtures::example;
use crate::host::nbd_client::{Client, Setup};
use crate::host::send_queues::SocketId;

const CONFIG: &str = "resource = \"pbx\"\njournal = { size = \"16MiB\" }\n\
    volume = [{ name = \"db\", size = \"64MiB\" }]\n[[node]]\nname = \"node-a\"\n\
    address = \"127.0.0.1:7001\"\ndata_dir = \"/d\"\nrun_dir = \"/r\"\n";

/// A fake host on which the volume is attached as `/dev/nbd0` and mounted at `/srv/my pbx`.
struct Host(tempfile::TempDir, Config);

impl Host {
    fn new() -> Self {
        let config = Config::parse(Path::new(crate::config::DEFAULT_FILE), CONFIG).unwrap();
        let host = Self(tempfile::tempdir().unwrap(), config);
        host.write("run/replicator-attached/dev-nbd0/what", "db\n/r/nbd.sock\n");
        host.write("run/replicator-attached/dev-nbd0/pid", "77");
        host.write("run/replicator-attached/dev-nbd0/since", "5000");
        host.write("sys/block/nbd0/pid", "77\n");
        host.write("sys/block/nbd0/dev", "43:0\n");
        host.write("sys/block/nbd0/queue/logical_block_size", "512\n");
        let mount = "30 1 43:0 / /srv/my\\040pbx rw - ext4 /dev/nbd0 rw\n";
        host.write("proc/self/mountinfo", mount);
        host
    }

    /// Like [`Self::new`], but `nbd@nbd0.service` has connected the device, to the returned socket.
    fn with_plain_client() -> (Self, UnixDatagram) {
        let (host, socket) = (Self::new(), UnixDatagram::unbound().unwrap());
        host.write("run/replicator-attached/dev-nbd0/pid", "1");
        host.write("proc/sys/kernel/random/boot_id", "first");
        let (root, mut client) = (host.0.path(), Client::default());
        client.groups = "0::/nbd@nbd0.service".into();
        let setup = Setup::of(&root.join("sys/block/nbd0")).unwrap();
        let id = SocketId::of(&socket).unwrap();
        plain::write(
            root,
            &host.1.nodes[0],
            &client,
            setup,
            "db".into(),
            (id, false),
        )
        .unwrap();
        (host, socket)
    }

    fn finding(&self) -> Problem {
        self.used()[0].finding(&self.1, &self.1.nodes[0], None)
    }

    fn write(&self, file: &str, text: &str) {
        let file = self.0.path().join(file);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, text).unwrap();
    }

    fn used(&self) -> Vec<UsedDevice> {
        devices_under(self.0.path(), &self.1.nodes[0]).unwrap()
    }
}

#[test]
fn a_device_is_dead_without_clients_or_if_it_is_older_than_repld() {
    let device = Host::new().used().remove(0);
    let mut status = example();
    status.volumes[0].name = "db".into();
    for (clients, started_ms, dead) in [(1, 4000, false), (0, 4000, true), (1, 6000, true)] {
        status.volumes[0].nbd_clients = Some(clients);
        assert_eq!(device.is_dead(&status, started_ms), dead);
    }
}

#[test]
fn a_device_with_a_holder_is_dead_only_once_the_holder_has_failed_it() {
    let (host, mut status) = (Host::new(), example());
    status.volumes[0].name = "db".into();
    status.volumes[0].nbd_clients = Some(0);
    host.write("run/replicator-attached/dev-nbd0/holder", "");
    assert!(!host.used()[0].is_dead(&status, 6000));
    status.volumes[0].nbd_clients = Some(1);
    host.write("run/replicator-attached/dev-nbd0/failed", "");
    assert!(host.used()[0].is_dead(&status, 4000));
}

#[test]
fn a_device_that_was_detached_by_force_is_dead_until_its_mount_is_gone() {
    let (host, mut status) = (Host::new(), example());
    status.volumes[0].name = "db".into();
    status.volumes[0].nbd_clients = Some(1);
    host.write("run/replicator-attached/dev-nbd0/was", "db\n/r/nbd.sock\n");
    assert!(!host.used()[0].is_dead(&status, 4000));
    host.write("run/replicator-attached/dev-nbd0/what", "taken away\n");
    assert!(host.used()[0].is_dead(&status, 4000));
    host.write("proc/self/mountinfo", "");
    host.write("sys/fs/ext4/nbd0/journal_task", "9");
    assert_eq!(host.used(), []);
}

#[test]
fn only_the_nodes_own_devices_in_use_are_listed() {
    for (file, text) in [
        ("proc/self/mountinfo", ""),
        ("sys/block/nbd0/pid", "78"),
        ("run/replicator-attached/dev-nbd0/what", "db\n/x/nbd.sock"),
    ] {
        let host = Host::new();
        host.write(file, text);
        assert_eq!(host.used(), [], "{file}");
    }
    let host = Host::new();
    host.write("proc/self/mountinfo", "");
    host.write("sys/block/nbd0/nbd0p1/partition", "1");
    host.write("sys/block/nbd0/nbd0p1/holders/dm-0", "");
    assert_eq!(host.used().len(), 1);
}

#[test]
fn the_commands_depend_on_where_the_primary_is() {
    let host = Host::new();
    let commands = |primary: Option<&str>| {
        let mut status = example();
        status.primary = primary.map(str::to_owned);
        let finding = host.used()[0].finding(&host.1, &host.1.nodes[0], Some(&status));
        finding.commands().last().unwrap().to_owned()
    };
    let away = "umount '/srv/my pbx' && replctl detach /dev/nbd0";
    let back = "replctl --node node-a attach --block-size 512 db /dev/nbd0 \
                && mount -o _netdev /dev/nbd0 '/srv/my pbx'";
    assert_eq!(commands(Some("node-b")), away);
    assert_eq!(commands(Some("node-a")), format!("{away} && {back}"));
    let promote = "replctl --node node-a promote";
    assert_eq!(commands(None), format!("{away} && {promote} && {back}"));
}

#[test]
fn a_record_s_name_keeps_dashes_and_percent_signs_apart_from_slashes() {
    assert_eq!(device_of("dev-a%2db%252d"), Path::new("/dev/a-b%2d"));
}

#[test]
fn a_device_belongs_to_its_own_volume_or_to_the_only_one() {
    let (mut device, status) = (Host::new().used().remove(0), example());
    for (volume, is_dead) in [("db", false), ("", false), ("rec", true)] {
        device.volume = volume.into();
        assert_eq!(device.is_dead(&status, 5000), is_dead, "{volume}");
    }
}

#[test]
fn a_file_system_in_another_namespace_and_a_mounted_partition_are_uses() {
    for (file, text) in [
        ("sys/fs/ext4/nbd0", ""),
        ("sys/fs/xfs/nbd0p1", ""),
        (
            "proc/self/mountinfo",
            "30 1 43:1 / /a rw - ext4 /dev/nbd0p1 rw",
        ),
    ] {
        let host = Host::new();
        host.write("proc/self/mountinfo", "");
        host.write("sys/block/nbd0/nbd0p1/partition", "1");
        host.write("sys/block/nbd0/nbd0p1/dev", "43:1");
        assert_eq!(host.used(), []);
        host.write(file, text);
        assert_eq!(host.used().len(), 1, "{file}");
    }
}

#[test]
fn a_loop_device_counts_until_its_number_is_reused() {
    let host = Host::new();
    host.write("run/replicator-attached/dev-nbd0/loop", "/dev/loop3");
    host.write("run/replicator-attached/dev-nbd0/seq", "8");
    host.write("sys/block/loop3/holders/dm-0", "");
    for (seq, count) in [("8", 1), ("9", 0)] {
        host.write("sys/block/loop3/diskseq", seq);
        assert_eq!(host.used().len(), count);
    }
}

#[test]
fn the_inner_mount_goes_first_and_the_device_returns_with_its_options() {
    let host = Host::new();
    let mounts = "30 1 43:0 / /a rw - ext4 x rw\n31 30 43:0 / /a/b rw - ext4 x rw\n";
    host.write("proc/self/mountinfo", mounts);
    host.write("sys/block/nbd0/queue/logical_block_size", "4096");
    host.write("sys/block/nbd0/ro", "1");
    let finding = host.used()[0].finding(&host.1, &host.1.nodes[0], None);
    let commands = finding.advice[0].command.as_deref().unwrap();
    let expected = [
        "umount /a/b",
        "umount /a",
        "replctl detach /dev/nbd0",
        "systemctl start repld@pbx",
        "replctl --node node-a promote",
        "replctl --node node-a attach --read-only db /dev/nbd0",
        "mount -o _netdev /dev/nbd0 /a",
    ];
    assert_eq!(commands, expected.join(" && "));
}

#[test]
fn each_reachable_file_system_that_answers_from_memory_is_measured_once() {
    let host = Host::new();
    host.write("sys/block/nbd0/nbd0p1/partition", "1");
    host.write("sys/block/nbd0/nbd0p1/holders/dm-3/dev", "253:3");
    let whole = "30 1 43:0 / /srv/pbx ro - ext4 /dev/nbd0 rw\n";
    for (table, expected) in [
        (
            format!("29 1 43:0 /etc /etc/a rw - ext4 /dev/nbd0 rw\n{whole}"),
            Some(true),
        ),
        (whole.replace("43:0", "253:3"), Some(false)),
        (
            whole.replace("43:0", "0:50").replace("ext4", "btrfs"),
            Some(false),
        ),
        (whole.replace("43:0", "43:32"), None),
        (whole.replace("ext4", "fuseblk"), None),
        (
            format!("{whole}31 30 0:9 / /srv/pbx/below rw - nfs x rw"),
            Some(true),
        ),
    ] {
        host.write(
            "proc/self/mountinfo",
            &format!("1 1 8:1 / / rw - ext4 /dev/sda1 rw\n{table}"),
        );
        let mounted = space::mounted_under(host.0.path(), &host.1.nodes[0]).unwrap();
        assert!(mounted.iter().all(space::Mounted::is_writable));
        let can_grow = Vec::from_iter(mounted.iter().map(|m| m.can_grow));
        assert_eq!(can_grow, expected.as_slice(), "{table}");
    }
}

#[test]
fn a_file_system_is_found_in_any_namespace_and_a_hidden_one_is_an_error() {
    let (host, top) = (Host::new(), "1 1 8:1 / / rw - ext4 /dev/sda1 rw\n");
    let (root, node) = (host.0.path(), &host.1.nodes[0]);
    let table = format!("{top}30 1 43:0 / /home/pbx rw - ext4 /dev/nbd0 rw\n");
    let path = || {
        let mounted = space::mounted_under(root, node).unwrap();
        mounted.first().map(|mounted| mounted.path.clone())
    };
    host.write("proc/self/mountinfo", top);
    host.write("sys/fs/ext4/nbd0/errors_count", "0");
    assert_eq!(path(), None);
    for pid in ["77", "1"] {
        let dir = root.join("proc").join(pid);
        host.write(&format!("proc/{pid}/mountinfo"), &table);
        std::os::unix::fs::symlink("/", dir.join("root")).unwrap();
        assert_eq!(path(), Some(dir.join("root/home/pbx")));
    }
    assert_eq!(host.used()[0].mounts, [Path::new("/home/pbx")]);
    for cover in ["31 30 0:9 / /home/pbx", "31 1 0:9 / /home"] {
        let covered = format!("{table}{cover} rw - nfs x rw");
        host.write("proc/1/mountinfo", &covered);
        let error = space::mounted_under(root, node).unwrap_err();
        assert_eq!(error.to_string(), "another mount hides /home/pbx");
    }
}

#[test]
fn btrfs_is_broken_if_it_is_read_only_although_its_mount_is_not() {
    for (mount, options, is_broken) in
        [("rw", "rw", false), ("ro", "ro", false), ("rw", "ro", true)]
    {
        let host = Host::new();
        let line = format!("30 1 0:55 / /srv/pbx {mount} - btrfs /dev/nbd0 {options}");
        host.write("proc/self/mountinfo", &line);
        let mounted = space::mounted_under(host.0.path(), &host.1.nodes[0]).unwrap();
        assert_eq!(mounted[0].is_broken(host.0.path()).unwrap(), is_broken);
    }
}

#[test]
fn the_file_system_of_a_plain_device_is_measured_too() {
    let (host, _) = Host::with_plain_client();
    let mounted = space::mounted_under(host.0.path(), &host.1.nodes[0]).unwrap();
    assert!(matches!(&mounted[..], [only] if !only.can_grow));
    fs::remove_file(host.0.path().join("proc/self/mountinfo")).unwrap();
    assert!(space::mounted_under(host.0.path(), &host.1.nodes[0]).is_err());
    assert!(devices_under(host.0.path(), &host.1.nodes[0]).is_err());
}

#[test]
fn only_an_error_that_has_stopped_the_writes_breaks_a_mount() {
    let (never, before) = ("0 - 0", "1 ext4_journal_check_start 2");
    let since = "99999999999 ext4_lookup 5";
    let refusals = ["ext4_journal_check_start 2", "__ext4_new_inode 8"];
    let [aborted, refused] = refusals.map(|error| format!("99999999999 {error}"));
    for (options, last_error, is_broken) in [
        ("rw\nerrors=remount-ro\n", never, false),
        ("rw\nerrors=remount-ro\n", before, false),
        ("rw\nerrors=remount-ro\n", since, true),
        ("rw\nerrors=continue\n", since, false),
        ("rw\nerrors=continue\n", before, false),
        ("rw\nerrors=continue\n", &aborted, true),
        ("rw\nerrors=continue\n", &refused, true),
        ("rw\nabort\nerrors=continue\n", since, true),
        ("ro\nerrors=remount-ro\n", never, false),
        ("ro\nerrors=remount-ro\n", before, false),
        ("ro\nerrors=continue\n", since, true),
        ("rw\nemergency_ro\n", since, true),
        ("rw\nshutdown\n", never, true),
    ] {
        let host = Host::new();
        host.write("proc/fs/ext4/nbd0/options", options);
        for (name, value) in ["time", "func", "errcode"]
            .iter()
            .zip(last_error.split(' '))
        {
            host.write(&format!("sys/fs/ext4/nbd0/last_error_{name}"), value);
        }
        host.write("sys/fs/ext4/nbd0/journal_task", "9\n");
        host.write(
            "proc/9/stat",
            &format!("9 (jbd2/nbd0-8) S{}", " 0".repeat(30)),
        );
        let mounted = space::mounted_under(host.0.path(), &host.1.nodes[0]).unwrap();
        let found = mounted[0].is_broken(host.0.path()).unwrap();
        assert_eq!(found, is_broken, "{options} {last_error}");
    }
}

#[test]
fn a_mount_returns_with_its_bind_mounts_and_its_reaction_to_errors() {
    let host = Host::new();
    let mounts = "30 1 43:0 / /a rw - ext4 x rw,errors=remount-ro\n31 1 43:0 /db /b rw - ext4 x rw";
    host.write("proc/self/mountinfo", mounts);
    assert_eq!(
        host.finding().remount.unwrap().elsewhere,
        "mkdir -p /a && modprobe nbd && replctl attach --block-size 512 db /dev/nbd0 && \
         mount -o _netdev,errors=remount-ro /dev/nbd0 /a && mount --bind /a/db /b"
    );
}

#[test]
fn a_plain_device_dies_with_its_own_connection_whatever_other_clients_exist() {
    let (host, socket) = Host::with_plain_client();
    assert!(!host.used()[0].is_dead(&example(), 0));
    drop(socket);
    assert!(host.used()[0].is_dead(&example(), 0));
}

#[test]
fn a_plain_record_ends_with_the_boot_or_the_next_use_of_the_device() {
    for (file, text) in [
        ("proc/sys/kernel/random/boot_id", "second"),
        ("sys/block/nbd0/pid", "77"),
    ] {
        let (host, _) = Host::with_plain_client();
        host.write("new", text);
        fs::rename(host.0.path().join("new"), host.0.path().join(file)).unwrap();
        assert_eq!(host.used(), [], "{file}");
    }
}

#[test]
fn the_record_of_attach_takes_precedence() {
    let (host, _) = Host::with_plain_client();
    host.write("run/replicator-attached/dev-nbd0/pid", "77");
    assert_eq!(host.used(), Host::new().used());
}

#[test]
fn an_unused_plain_device_is_a_notice_and_returns_through_its_unit() {
    let (host, _) = Host::with_plain_client();
    assert_eq!(host.finding().severity, Severity::Degraded);
    host.write("proc/self/mountinfo", "");
    assert_eq!(host.finding().severity, Severity::Notice);
    let commands = "run replctl detach /dev/nbd0 && systemctl stop nbd@nbd0 && systemctl start \
                    repld@pbx && replctl --node node-a promote && systemctl start nbd@nbd0";
    assert!(host.finding().remedy().ends_with(commands));
}

#[test]
fn a_partition_is_mounted_again_by_its_own_name() {
    let host = Host::new();
    host.write("sys/block/nbd0/nbd0p1/partition", "1");
    host.write("sys/block/nbd0/nbd0p1/dev", "43:1");
    host.write("proc/self/mountinfo", "30 1 43:1 / /a rw - ext4 x rw");
    let commands = "/dev/nbd0 && udevadm settle && mount -o _netdev /dev/nbd0p1 /a";
    assert!(host.finding().remedy().ends_with(commands));
}

#[test]
fn under_pacemaker_the_steps_by_hand_come_last_and_name_their_condition() {
    let finding = with_pacemaker_first(Host::new().finding(), "node-a");
    let programs = finding
        .advice
        .iter()
        .filter_map(|step| step.command.as_ref()?.split(' ').next());
    assert_eq!(
        Vec::from_iter(programs),
        ["crm_resource", "crm_mon", "umount"]
    );
    assert!(finding.advice[2].text.starts_with("only if Pacemaker"));
    assert!(
        finding
            .remedy()
            .starts_with("on node-a, let Pacemaker check")
    );
}

#[test]
fn a_plain_device_is_disconnected_before_its_programs_are_stopped() {
    let first = Host::with_plain_client().0.finding().advice.remove(0);
    assert_eq!(first.command.unwrap(), "replctl detach --force /dev/nbd0");
}
