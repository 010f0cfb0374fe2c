//! The output of DRBD's and Pacemaker's tools. `integration/real/drbd/from-drbd.sh` runs the verbs,
//! and `vendors.sh` runs `drbdadm` and Pacemaker's tools on more shapes.

use super::cib::{self, Managed, Target, Volume};
use super::metadata::Generations;
use super::xml::Element;
use super::*;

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
        let why = obstacle(&READY.replace(from, to)).unwrap_or_default();
        assert!(why.contains(words), "{to}: {why}");
    }
    assert_eq!(
        State::parse("r0", READY).unwrap().bytes(0).unwrap(),
        1020 << 10
    );
    assert!(State::parse("r", READY).is_none());
}

const CIB: &str = r#"<cib validate-with="pacemaker-3.9"><configuration><crm_config/><resources>
<clone id="attr-clone"><primitive id="attr" provider="linbit" type="drbd-attr"/></clone>
<master id="ms"><primitive id="p" class="ocf" provider="linbit" type="drbd">
 <instance_attributes id="p-i"><nvpair id="p-r" name="drbd_resource" value="r0"/></instance_attributes>
 <meta_attributes id="p-m"><nvpair id="p-role" name="target-role" value="Started"/></meta_attributes>
</primitive></master><!-- the service -->
<group id="g"><primitive id="fs" provider="heartbeat" type="Filesystem" description="a &amp; &quot;b&quot;">
 <instance_attributes id="fs-i"><nvpair id="fs-d" name="device" value="LABEL=pbx"/></instance_attributes>
</primitive></group><primitive id="lvm" provider="heartbeat" type="LVM-activate"/></resources><constraints>
<rsc_location id="score" rsc="g"><rule id="r1" score-attribute="drbd-promotion-score-r0"/></rsc_location>
<rsc_location id="ms_not_on_quorum" rsc="g"><rule id="r2" score-attribute="drbd-promotion-score-r01"/></rsc_location>
<rsc_order id="attr-first" first="attr-clone" then="g"/>
<rsc_order id="o" first="ms" first-action="promote" then="lvm"/>
</constraints></configuration><status/></cib>"#;

#[test]
fn the_way_back_undoes_the_conversion_and_keeps_later_changes() {
    let old = Element::parse(CIB).unwrap();
    assert_eq!(Element::parse(&old.to_string()).unwrap(), old);
    assert_eq!(Managed::find(&old, "r1", &|_| true).unwrap(), None);
    let managed = Managed::find(&old, "r0", &|_| true).unwrap().unwrap();
    let volume = |device: &str, uses: &[&str]| Volume {
        parameters: Vec::new(),
        device: device.to_owned(),
        uses: uses.iter().map(|id| (*id).to_owned()).collect(),
    };
    let target = Target {
        resource: "r0".to_owned(),
        parameters: Vec::new(),
        me: "a.example.org".to_owned(),
        witnesses: vec!["c".to_owned()],
        volumes: vec![volume("/dev/nbd0", &["fs-d"]), volume("/dev/nbd1", &[])],
    };
    let mut new = old.clone();
    managed.hold(&mut new);
    managed.convert(&mut new, &target);
    let ids = |tag| Vec::from_iter(new.section(tag).iter().map(Element::id)).join(" ");
    assert_eq!(ids("resources"), "ms  g lvm p_nbd0 p_nbd1");
    assert_eq!(
        ids("constraints"),
        "ms_not_on_quorum o p_nbd0_with_ms p_nbd0_after_ms g_with_p_nbd0 g_after_p_nbd0 p_nbd1_with_ms \
         p_nbd1_after_ms lvm_with_p_nbd1 lvm_after_p_nbd1 ms_not_on_other_hosts ms_not_on_witness0"
    );
    assert!(!cib::has_drbd(&new, "r0") && !new.has_value("LABEL=pbx") && new.has_value("Started"));
    assert_eq!(
        Managed::find(&new, "r0", &|_| true).unwrap().unwrap(),
        managed
    );

    let later = Element::new("primitive", &[("id", "later")]);
    new.append("resources", &later);
    managed.restore(&mut new, &old, "r0", &|_| None);
    managed.remove_bans(&mut new);
    let mut expected = old;
    expected.append("resources", &later);
    assert_eq!(new.to_string(), expected.to_string());
}

#[test]
fn a_resource_that_uses_the_volume_is_found_unless_it_is_stopped() {
    let stop = r#"<meta_attributes><nvpair name="target-role" value="Stopped"/></meta_attributes>"#;
    let user = |xml: &str| {
        let cib = Element::parse(xml).unwrap();
        cib::user_of(&cib, &|value| value == "LABEL=pbx").map(str::to_owned)
    };
    assert_eq!(user(CIB).as_deref(), Some("fs"));
    assert_eq!(user(&CIB.replace("LABEL=pbx", "LABEL=other")), None);
    for before in ["<primitive id=\"fs\"", "<instance_attributes id=\"fs-i\""] {
        assert_eq!(user(&CIB.replace(before, &format!("{stop}{before}"))), None);
    }
}
