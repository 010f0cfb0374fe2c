//! The output of DRBD's and Pacemaker's tools. `integration/real/from-drbd.sh` runs the verbs.

use super::cib::Managed;
use super::*;

fn host(name: &str, disk: &str, address: &str) -> String {
    format!(
        r#"<host name="{name}"><volume vnr="0"><device minor="1"></device><disk>{disk}</disk>
        <meta-disk>internal</meta-disk></volume>{address}</host>"#
    )
}

fn address(ip: &str) -> String {
    format!(r#"<address family="ipv4" port="7789">{ip}</address>"#)
}

/// Two hosts with a disk, and a diskless one whose address is only in a connection.
fn resource(more: &str) -> Result<Resource, String> {
    let none = r#"<address family="(null)" port="(null)">(null)</address>"#;
    let hosts = [
        host("a", "/dev/sdb", &address("10.0.0.1")),
        host("b", "/dev/vg/lv", &address("fd00::2")),
        host("c", "none", none),
        format!(
            r#"<connection><host name="c">{}</host></connection>"#,
            address("10.0.0.3")
        ),
    ];
    Resource::parse(
        "r0",
        &format!("<resource name=\"r0\">{}{more}</resource>", hosts.concat()),
    )
}

#[test]
fn hosts_addresses_and_disks_are_read() {
    let hosts = resource("").unwrap().hosts;
    let shown = hosts
        .iter()
        .map(|h| format!("{} {} {}", h.name, h.address, h.disks.len()));
    let expected = [
        "a 10.0.0.1:7789 1",
        "b [fd00::2]:7789 1",
        "c 10.0.0.3:7789 0",
    ];
    assert_eq!(Vec::from_iter(shown), expected);
    assert_eq!(hosts[1].disks[0].path, Path::new("/dev/vg/lv"));
    let two = r#"<section name="net"><option name="allow-two-primaries" value="yes"/></section>"#;
    assert!(resource(two).unwrap_err().contains("two Primaries"));
    assert!(resource(&two.replace("yes", "no")).is_ok());
    assert!(
        resource("<stacked-on-top-of/>")
            .unwrap_err()
            .contains("stacked")
    );
}

/// The state of that resource in the form of DRBD 9, beside another resource.
const READY: &str = "\
exists resource name:r1 role:Primary suspended:no
exists resource name:r0 role:Secondary suspended:no
exists connection name:r0 peer-node-id:1 conn-name:b connection:Connected role:Secondary
exists connection name:r0 peer-node-id:2 conn-name:c connection:Connected role:Secondary
exists device name:r0 volume:0 minor:1 disk:UpToDate client:no quorum:yes size:1023 read:0
exists peer-device name:r0 conn-name:b volume:0 replication:Established peer-disk:UpToDate
exists peer-device name:r0 conn-name:c volume:0 replication:Established peer-disk:Diskless
exists -
";

#[test]
fn a_disk_is_adopted_only_while_all_hosts_are_connected_secondary_and_up_to_date() {
    let obstacle = |text: &str| {
        State::parse("r0", text)
            .unwrap()
            .obstacle(&resource("").unwrap())
    };
    assert_eq!(obstacle(READY), None);
    for (from, to, words) in [
        (
            "r0 role:Secondary",
            "r0 role:Primary",
            "Primary on this host",
        ),
        (
            "b connection:Connected role:Secondary",
            "b role:Primary",
            "on another host",
        ),
        (
            "c connection:Connected",
            "c connection:Connecting",
            "not connected",
        ),
        (" disk:UpToDate", " disk:Outdated", "this host is Outdated"),
        (
            "peer-disk:UpToDate",
            "peer-disk:Diskless",
            "another host is not UpToDate",
        ),
        (
            "Established peer-disk:Up",
            "Ahead peer-disk:Up",
            "another host is not UpToDate",
        ),
    ] {
        let why = obstacle(&READY.replace(from, to)).unwrap_or_default();
        assert!(why.contains(words), "{to}: {why}");
    }
    assert_eq!(
        State::parse("r0", READY).unwrap().bytes(0).unwrap(),
        1020 << 10
    );
    assert!(State::parse("r", READY).is_none());
}

#[test]
fn the_resources_that_use_drbd_are_found_by_agent_and_device() {
    let primitive = |id: &str, agent: &str, name: &str, value: &str| {
        let (provider, kind) = agent.split_once(':').unwrap();
        format!(
            r#"<primitive id="{id}" provider="{provider}" type="{kind}"><instance_attributes>
            <nvpair name="{name}" value="{value}"/></instance_attributes></primitive>"#
        )
    };
    let drbd = |id, name| primitive(id, "linbit:drbd", "drbd_resource", name);
    let files = |id, device| primitive(id, "heartbeat:Filesystem", "device", device);
    let parts = [
        format!(r#"<master id="ms">{}</master>"#, drbd("p", "r0")),
        format!(
            r#"<group id="g">{}</group>"#,
            files("fs", "/dev/drbd/by-res/r0/0")
        ),
        files("other", "/dev/drbd10"),
        primitive("attr", "linbit:drbd-attr", "dampening_delay", "5"),
        r#"<rsc_location id="l"><rule score-attribute="drbd-promotion-score-r0"/></rsc_location>
        <rsc_location id="kept"><rule score-attribute="drbd-promotion-score-r01"/></rsc_location>"#
            .to_owned(),
    ];
    let disks = resource("").unwrap().hosts.remove(0).disks;
    let find = |more: &str, name| {
        Managed::parse(
            &format!("<cib>{}{more}</cib>", parts.concat()),
            name,
            &disks,
        )
        .unwrap()
    };
    let found = find("", "r0").unwrap();
    assert_eq!(
        (found.primitive.as_str(), found.clone.as_str()),
        ("p", "ms")
    );
    let file_systems = found
        .file_systems
        .iter()
        .map(|f| (f.id.as_str(), f.outermost.as_str()));
    assert_eq!(Vec::from_iter(file_systems), [("fs", "g")]);
    assert_eq!(found.attribute_resources, ["attr"]);
    assert_eq!(found.drbd_constraints, ["l"]);
    assert!(
        find(&drbd("q", "r1"), "r0")
            .unwrap()
            .attribute_resources
            .is_empty()
    );
    assert_eq!(find("", "r1"), None);
}
