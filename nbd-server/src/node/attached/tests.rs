use super::*;
use crate::admin::tests::example;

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

    fn write(&self, file: &str, text: &str) {
        let file = self.0.path().join(file);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, text).unwrap();
    }

    fn used(&self) -> Vec<UsedDevice> {
        used_devices_under(self.0.path(), &self.1.nodes[0])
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
        finding.remedy.split_once("run: ").unwrap().1.to_owned()
    };
    let away = "umount '/srv/my pbx' && replctl detach /dev/nbd0";
    let back = "replctl --node node-a attach --block-size 512 db /dev/nbd0 \
                && mount -o _netdev /dev/nbd0 '/srv/my pbx'";
    assert_eq!(commands(Some("node-b")), away);
    assert_eq!(commands(Some("node-a")), format!("{away} && {back}"));
    let promote = "replctl --node node-a promote";
    assert_eq!(commands(None), format!("{away} && {promote} && {back}"));
}
