//! The output of DRBD's tools. `integration/real/drbd/from-drbd.sh` runs the verbs,
//! and `vendors.sh` runs `drbdadm` on more shapes.

use repl_base::system::drbd::Host;

use super::metadata::Generations;
use super::*;

/// Returns a resource with the hosts `pbx-a` and so on for these letters. `pbx-w` is diskless.
pub(crate) fn resource_of(letters: &str) -> Resource {
    let one = |(number, letter)| {
        let disk = if letter == 'w' { "none" } else { "/dev/sdb" };
        host(
            &format!("name=\"pbx-{letter}\""),
            disk,
            &format!("127.0.0.{number}"),
        )
    };
    parse(&Vec::from_iter((1..).zip(letters.chars()).map(one))).unwrap()
}

/// Returns a state in the form of DRBD 9.3. The first word is this host's `ROLE:DISK`. Each further
/// word is a peer: `LETTER:ROLE:DISK` if it is connected, or else `LETTER:CONNECTION`.
pub(crate) fn state_of(words: &str) -> State {
    let line = |(id, word): (u32, &str)| {
        let peer = |letter, connection, role, disk| {
            let peer = format!("name:r0 peer-node-id:{id} conn-name:pbx-{letter}");
            let replication = match disk {
                "UpToDate" | "Diskless" => "Established",
                "Inconsistent" => "SyncSource",
                _ => "Off",
            };
            format!(
                "exists connection {peer} connection:{connection} role:{role}\n\
                 exists peer-device {peer} volume:0 replication:{replication} peer-disk:{disk}\n"
            )
        };
        match Vec::from_iter(word.split(':'))[..] {
            [role, disk] if id == 0 => format!(
                "exists resource name:r0 role:{role}\nexists device name:r0 volume:0 disk:{disk}\n"
            ),
            [letter, connection] => peer(letter, connection, "Unknown", "DUnknown"),
            [letter, role, disk] => peer(letter, "Connected", role, disk),
            _ => panic!("{word}"),
        }
    };
    State::parse(
        "r0",
        &String::from_iter((0..).zip(words.split(' ')).map(line)),
    )
    .unwrap()
}

/// A host as `drbdadm dump-xml` 9.22 prints it. `name` is the whole attribute.
fn host(name: &str, disk: &str, ip: &str) -> String {
    let address = match ip {
        "" => r#"<address family="(null)" port="(null)">(null)</address>"#.to_owned(),
        ip => address(ip),
    };
    format!(
        r#"<host {name}><volume vnr="0"><device minor="1">/dev/drbd1</device><disk>{disk}</disk>
        <meta-disk>internal</meta-disk></volume>{address}</host>"#
    )
}

fn address(ip: &str) -> String {
    format!(r#"<address family="ipv4" port="7789">{ip}</address>"#)
}

fn connection(ends: [(&str, &str); 2]) -> String {
    let end = |(name, ip)| format!(r#"<host name="{name}">{}</host>"#, address(ip));
    format!("<connection>{}</connection>", ends.map(end).concat())
}

fn parse(parts: &[String]) -> Result<Resource, String> {
    let xml = format!("<resource name=\"r0\">\n{}\n</resource>", parts.join("\n"));
    Resource::parse("r0", &xml)
}

/// Two hosts with a disk, and a diskless one whose address is only in a connection.
fn resource(more: &str) -> Result<Resource, String> {
    parse(&[
        more.to_owned(),
        host(r#"name="a""#, "/dev/sdb", "10.0.0.1"),
        host(r#"name="b""#, "/dev/drbd/this/is/not/used", "fd00::2"),
        host(r#"name="c""#, "none", ""),
        connection([("a", "10.0.0.1"), ("c", "10.0.0.3")]),
    ])
}

fn shown(resource: &Resource) -> Vec<String> {
    let show = |h: &Host| format!("{} {:?} {}", h.label(), h.addresses, h.disks.len());
    resource.hosts.iter().map(show).collect()
}

#[test]
fn hosts_addresses_and_disks_are_read() {
    let expected = [
        "a [10.0.0.1:7789] 1",
        "b [[fd00::2]:7789] 1",
        "c [10.0.0.3:7789] 0",
    ];
    for more in ["", r#"   <template file="/etc/drbd.d/shared.conf">"#] {
        assert_eq!(shown(&resource(more).unwrap()), expected);
    }
    let other_link = connection([("a", "10.2.0.1"), ("b", "10.2.0.2")]);
    let mesh = shown(&resource(&other_link).unwrap());
    let expected = ["a [10.2.0.1:7789, 10.0.0.1:7789] 1", "b [10.2.0.2:7789] 1"];
    assert_eq!(mesh[..2], expected);
    let floating = parse(&[host(r#"floating="1""#, "/dev/sdb", "10.0.0.1")]).unwrap();
    assert_eq!(floating.hosts[0].name, None);
}

#[test]
fn a_refusal_names_its_cause() {
    let two = r#"<section name="net"><option name="allow-two-primaries" value="yes"/></section>"#;
    assert!(resource(two).unwrap_err().contains("allow-two-primaries"));
    assert!(resource(&two.replace("yes", "no")).is_ok());
    let upper = host(r#"name="a b""#, "/dev/drbd1", "10.0.0.50");
    assert!(
        parse(std::slice::from_ref(&upper))
            .unwrap_err()
            .contains("stacked")
    );
    let all = format!(r#"<config><resource name="r1">{upper}</resource></config>"#);
    assert_eq!(resource("").unwrap().stacked_on_top(&all).unwrap(), "r1");
}

#[test]
fn the_uuids_show_a_disk_that_has_served_alone() {
    let gi = |uuids| Generations::parse(&format!("{uuids}:0000000000000004:0:1:1:0:0\n")).unwrap();
    let before = gi("5E1D3C2B1A098776:0000000000000000");
    let after = gi("A0B1C2D3E4F50617:5E1D3C2B1A098777");
    assert!(!before.is_ahead_of_peer() && after.is_ahead_of_peer());
    assert!(after.descends_from(before.current()) && !before.descends_from(after.current()));
    assert_eq!(Generations::parse("No valid meta data found"), None);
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
            .obstacle(&resource("").unwrap(), false)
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
        let why = obstacle(&READY.replace(from, to)).unwrap().text;
        assert!(why.contains(words), "{to}: {why}");
    }
    assert_eq!(
        State::parse("r0", READY).unwrap().bytes(0).unwrap(),
        1020 << 10
    );
    assert!(State::parse("r", READY).is_none());
}

/// Returns [`READY`] with one text replaced.
fn ready_but(from: &str, to: &str) -> State {
    assert!(READY.contains(from));
    State::parse("r0", &READY.replace(from, to)).unwrap()
}

#[test]
fn every_disk_of_this_host_must_be_attached_and_consistent() {
    for (disk, has_disks, is_consistent) in [
        ("UpToDate", true, true),
        ("Consistent", true, true),
        ("Outdated", true, false),
        ("Inconsistent", true, false),
        ("Diskless", false, false),
    ] {
        let state = ready_but(
            "exists -",
            &format!("exists device name:r0 volume:1 disk:{disk}"),
        );
        assert_eq!(
            (state.has_disks(), state.is_consistent()),
            (has_disks, is_consistent),
            "{disk}"
        );
    }
    assert!(!ready_but("exists device", "change device").has_disks());
}

#[test]
fn a_disk_of_another_host_is_reached_once_drbd_has_compared_it() {
    let resource = resource("").unwrap();
    for (disk, is_reached) in [
        ("UpToDate", true),
        ("Inconsistent", true),
        ("Outdated", false),
        ("DUnknown", false),
        ("Diskless", false),
    ] {
        let state = ready_but("peer-disk:UpToDate", &format!("peer-disk:{disk}"));
        assert_eq!(state.reaches_all_disks(&resource), is_reached, "{disk}");
        assert_eq!(state.is_synced(&resource), disk == "UpToDate");
    }
    assert!(!ready_but("c connection:Connected", "c").reaches_all_disks(&resource));
    assert!(!ready_but(" disk:UpToDate", " disk:Consistent").is_synced(&resource));
}

#[test]
fn a_check_during_service_accepts_a_primary_only_on_this_host() {
    let resource = resource("").unwrap();
    let here = ready_but("r0 role:Secondary", "r0 role:Primary");
    assert_eq!(
        (here.obstacle(&resource, true), here.primary_peer()),
        (None, None)
    );
    let there = ready_but(
        "c connection:Connected role:Secondary",
        "c connection:Connected role:Primary",
    );
    assert!(there.obstacle(&resource, true).is_some() && !there.is_primary());
    assert_eq!(there.primary_peer(), Some("c"));
}

#[test]
fn each_volume_has_its_own_size_of_at_least_one_block() {
    let bytes = |kib, number| {
        let state = ready_but(
            "exists -",
            &format!("exists device name:r0 volume:1 size:{kib}"),
        );
        state.bytes(number).ok()
    };
    assert_eq!(
        [bytes(4, 1), bytes(3, 1), bytes(4, 2)],
        [Some(4096), None, None]
    );
}

#[test]
fn a_resource_that_cannot_be_adopted_is_refused() {
    let a = host(r#"name="a""#, "/dev/sdb", "10.0.0.1");
    let b = host(r#"name="b""#, "/dev/sdb", "10.0.0.2");
    for (parts, words) in [
        ([a.clone(), "<proxy/>".to_owned()], "proxy"),
        (
            [a.clone(), b.replace("vnr=\"0\"", "vnr=\"1\"")],
            "a and b have different volumes",
        ),
        ([a.clone(), b.replace("\"b\"", "\"b c\"")], "several hosts"),
        (
            [a.clone(), b.replace("minor", "major")],
            "on b has no device",
        ),
        (
            [a.clone(), b.replace("10.0.0.2", "")],
            "b has no IP address",
        ),
        (
            [a, b].map(|host| host.replace("/dev/sdb", "none")),
            "no host has a disk",
        ),
    ] {
        let why = parse(&parts).unwrap_err();
        assert!(why.contains(words), "{why}");
    }
    for name in ["all", "-d", "r0/0", "r0:b"] {
        assert!(
            matches!(Resource::read(name), Err(Failure::Usage(_))),
            "{name}"
        );
    }
}

#[test]
fn disks_are_sorted_by_their_volume() {
    let later = r#"<volume vnr="2"><device minor="0"/><disk>/dev/sda</disk></volume><volume "#;
    let host = host(r#"name="a""#, "/dev/sdb", "10.0.0.1").replace("<volume ", later);
    let disks = parse(&[host]).unwrap().hosts.remove(0).disks;
    assert_eq!(
        Vec::from_iter(disks.iter().map(|disk| (disk.number, disk.minor))),
        [(0, 1), (2, 0)]
    );
}

#[test]
fn only_the_first_path_counts_and_each_address_once() {
    let path = |a, b| connection([("a", a), ("b", b)]).replace("connection", "path");
    let (first, spare) = (path("10.0.0.1", "10.0.0.2"), path("10.9.0.1", "10.9.0.2"));
    for (paths, has_spare) in [(first.clone(), false), (first + &spare, true)] {
        let resource = resource(&format!("<connection>{paths}</connection>")).unwrap();
        assert_eq!(resource.has_spare_paths, has_spare);
        assert_eq!(
            shown(&resource)[..2],
            ["a [10.0.0.1:7789] 1", "b [10.0.0.2:7789] 1"]
        );
    }
}

#[test]
fn a_resource_is_stacked_only_if_its_disk_is_one_of_these_devices() {
    let other = host(r#"name="a""#, "/dev/drbd10", "10.0.0.1");
    let all = format!(r#"<config><resource name="r1">{other}</resource></config>"#);
    assert_eq!(resource("").unwrap().stacked_on_top(&all), None);
}

#[test]
fn a_volume_is_named_by_its_device_its_disk_or_its_resource() {
    let dir = tempfile::tempdir().unwrap();
    let (path, link) = (dir.path().join("disk"), dir.path().join("link"));
    std::fs::write(&path, "").unwrap();
    std::os::unix::fs::symlink(&path, &link).unwrap();
    for number in [0, 1] {
        let disk = Disk {
            number,
            minor: 900,
            path: path.clone(),
        };
        for (text, is_named) in [
            ("/dev/drbd900", true),
            (link.to_str().unwrap(), true),
            ("/dev/drbd/by-res/r0", number == 0),
            ("/dev/drbd/by-res/r0/1", number == 1),
            ("/dev/drbd/by-res/r1/0", false),
            ("/dev/drbd9000", false),
        ] {
            assert_eq!(disk.is_named_by(text, "r0"), is_named, "{text} {number}");
        }
    }
}

#[test]
fn the_stores_must_be_exactly_the_disks_of_this_host() {
    let site = repl_testing::Site::new("a");
    let disk = |name: &str| {
        std::fs::write(site.path(name), "").unwrap();
        Disk {
            number: 0,
            minor: 0,
            path: site.path(name),
        }
    };
    let (store, other) = (disk("a/db.img"), disk("other"));
    let pairs = |name: Option<&str>, ip: &str, disks: &[&Disk]| {
        let host = Host {
            name: name.map(str::to_owned),
            addresses: vec![format!("{ip}:1").parse().unwrap()],
            disks: disks.iter().copied().cloned().collect(),
        };
        let resource = Resource {
            name: "r0".into(),
            hosts: vec![host],
            has_spare_paths: false,
        };
        resource.pair(&site.config, site.node()).ok()
    };
    let paired = Some(vec![("db".to_owned(), store.clone())]);
    assert_eq!(pairs(Some("pbx-a"), "10.0.0.1", &[&store]), paired);
    assert_eq!(pairs(None, "127.0.0.1", &[&store]), paired);
    assert_eq!(pairs(None, "10.0.0.1", &[&store]), None);
    assert_eq!(pairs(Some("pbx-b"), "127.0.0.1", &[&store]), None);
    assert_eq!(pairs(None, "127.0.0.1", &[&other]), None);
    assert_eq!(pairs(None, "127.0.0.1", &[&store, &other]), None);
}
