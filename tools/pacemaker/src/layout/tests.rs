use repl_testing::assert_contains;

use super::*;
use crate::graph::Graph;
use crate::{rules, shells};

/// Returns the layout of the guide.
pub(crate) fn example() -> Layout {
    Layout {
        resource: "pbx".into(),
        config_file: "/etc/replicator/pbx.toml".into(),
        repld_unit: Some("repld@pbx".into()),
        socket: "/run/replicator/pbx/nbd.sock".into(),
        mounts: vec![Mount {
            volume: "data".into(),
            device: "/dev/nbd0".into(),
            directory: "/srv/pbx".into(),
            block_bytes: None,
        }],
        fs_type: "ext4".into(),
        addresses: vec!["192.168.1.100/24".parse().unwrap()],
        units: vec!["asterisk".into()],
        hosts: ["a", "b", "c"].map(String::from).into(),
        ..Layout::default()
    }
}

fn unwrapped(layout: &Layout) -> String {
    shells::crm(&layout.configuration(), &layout.cluster).replace("\\\n    ", "")
}

#[test]
fn the_guide_shows_what_the_verb_prints() {
    let page = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../docs/guides/pacemaker.md"
    );
    let text = shells::crm(&example().configuration(), &Element::default());
    let block = format!("```crm\n{text}```");
    assert!(
        std::fs::read_to_string(page).unwrap().contains(&block),
        "{block}"
    );
}

#[test]
fn the_properties_have_the_names_of_the_version() {
    for (version, name) in [
        ([2, 1, 9], "fence"),
        ([3, 0, 1], "fence"),
        ([3, 0, 2], "fencing"),
    ] {
        let text = unwrapped(&Layout {
            names: Names::of(version),
            ..example()
        });
        assert_contains(&text, &[&format!("{name}-reaction=panic")]);
    }
}

#[test]
fn ids_are_valid_and_differ_also_from_those_of_another_disk() {
    let units = ["postgresql@15-main", "3cx", "disk_rec"]
        .map(String::from)
        .into();
    let text = unwrapped(&Layout {
        resource: "rec".into(),
        units,
        ..example()
    });
    let group =
        "g_rec disk_rec files_rec address_rec source_rec postgresql_15-main p_3cx disk_rec_2 ";
    assert_contains(
        &text,
        &[
            group,
            "clone ms_repl_rec repl_rec",
            "systemd:postgresql@15-main",
        ],
    );
}

#[test]
fn each_ipv4_network_gets_one_source_address() {
    let addresses = [
        "192.168.1.100/24",
        "192.168.1.101/24",
        "10.9.8.7/16",
        "10.1.1.1/32",
        "fd00::1/64",
    ];
    let addresses = addresses.map(|text| text.parse().unwrap()).into();
    let text = unwrapped(&Layout {
        addresses,
        ..example()
    });
    assert_eq!(text.matches("replicator:source").count(), 2);
    assert_contains(
        &text,
        &[
            "source params ip=192.168.1.100 ",
            "source params ip=10.9.8.7 ",
        ],
    );
}

#[test]
fn a_list_of_names_stays_one_word_in_the_shell() {
    let layout = Layout {
        renamed: vec!["a.lan:a".into(), "b.lan:b".into()],
        ..example()
    };
    assert_contains(
        &shells::pcs(&layout.configuration(), &layout.cluster, [0, 12, 0]),
        &[r#"pcmk_host_map="a.lan:a;b.lan:b""#],
    );
}

const MAIL: &str = "<primitive id='mail' class='systemd' type='postfix'/>";
const SCSI: &str = "<primitive id='scsi' class='stonith' type='fence_scsi'/>";

/// Returns a set with these words, each of the form `NAME=VALUE`.
fn set_of(tag: &str, id: &str, words: &str) -> String {
    let pairs = words
        .split_whitespace()
        .map(|word| word.split_once('=').unwrap());
    let pairs = pairs.map(|(name, value)| format!("<nvpair name='{name}' value='{value}'/>"));
    format!("<{tag} id='{id}'>{}</{tag}>", String::from_iter(pairs))
}

fn power(id: &str, parameters: &str) -> String {
    let set = set_of(cib::PARAMETERS, "p", parameters);
    format!("<primitive id='{id}' class='stonith' type='fence_ipmilan'>{set}</primitive>")
}

/// Returns the layout of the guide in a cluster with these settings and resources.
fn joining(properties: &str, defaults: &str, resources: &str) -> Layout {
    let cluster = format!(
        "<cib><crm_config>{}</crm_config><rsc_defaults>{}</rsc_defaults>\
         <resources>{resources}</resources></cib>",
        set_of("cluster_property_set", "cib-bootstrap-options", properties),
        set_of(META, "mine", defaults)
    );
    Layout {
        cluster: Element::parse(&cluster).unwrap(),
        ..example()
    }
}

fn changes(layout: &Layout) -> Vec<String> {
    let all = layout.changes(&layout.configuration()).into_iter();
    all.map(|text| text.replace("the cluster's ", "")).collect()
}

fn warnings(layout: &Layout) -> String {
    layout.warnings(&layout.configuration()).join("\n")
}

/// Returns the cluster after the load, with the new properties too.
fn after_load(layout: &Layout) -> Element {
    let new = layout.configuration();
    let mut cib = layout.loaded(&new);
    let properties = new
        .section("crm_config")
        .iter()
        .flat_map(|set| &set.children);
    let set = Element::new("cluster_property_set", &[("id", "cib-bootstrap-options")]);
    cib.children[0]
        .children
        .insert(0, set.with(properties.cloned()));
    cib
}

fn meta_of(cib: &Element, id: &str, name: &str) -> Option<String> {
    let resource = cib::primitives(cib).find(|e| e.id() == id).unwrap();
    Some(cib::meta(cib, resource, name)?.0.to_owned())
}

#[track_caller]
fn assert_sound(cib: &Element, resource: &str) {
    let graph = Graph::of(cib, &|path| path.contains(resource)).unwrap();
    let site = rules::Site {
        voters: 3,
        hosts: example().hosts,
        ..rules::Site::default()
    };
    assert_eq!(rules::judge(&graph, &site), []);
}

#[test]
fn only_an_unsafe_property_is_replaced_and_its_old_value_is_named() {
    let safe =
        "stonith-timeout=240s no-quorum-policy=suicide fence-reaction=panic dc-deadtime=1min";
    assert_eq!(changes(&joining(safe, "requires=fencing", MAIL)), [""; 0]);
    assert_eq!(
        changes(&joining(safe, "requires=fencing", "")),
        ["property cluster-recheck-interval from unset to 60s"]
    );
    let layout = joining(
        "fencing-enabled=off stonith-timeout=5s no-quorum-policy=ignore",
        "",
        MAIL,
    );
    assert_eq!(
        changes(&layout),
        [
            "property fencing-enabled from off to true",
            "property stonith-timeout from 5s to 60s",
            "property no-quorum-policy from ignore to freeze",
            "property fence-reaction from unset to panic",
            "default requires from unset to fencing",
        ]
    );
    assert_sound(&after_load(&layout), "pbx");
}

#[test]
fn the_defaults_stay_and_our_resources_override_the_unsafe_ones() {
    for (properties, defaults, ours) in [
        ("", "", ["200", "180s"]),
        ("stonith-timeout=240s", "", ["200", "360s"]),
        (
            "",
            "resource-stickiness=0 failure-timeout=30s",
            ["200", "180s"],
        ),
        (
            "",
            "resource-stickiness=INFINITY failure-timeout=1h",
            ["INFINITY", "1h"],
        ),
        ("", "resource-stickiness=1 failure-timeout=0", ["1", "0"]),
    ] {
        let layout = joining(properties, defaults, MAIL);
        let cib = after_load(&layout);
        for (name, value) in ["resource-stickiness", "failure-timeout"]
            .into_iter()
            .zip(ours)
        {
            assert_eq!(
                meta_of(&cib, "mail", name),
                meta_of(&layout.cluster, "mail", name)
            );
            for id in ["fence", "reset", "repl", "asterisk"] {
                assert_eq!(meta_of(&cib, id, name).unwrap(), value, "{defaults}");
            }
        }
        assert_sound(&cib, "pbx");
    }
}

#[test]
fn other_resources_require_the_same_as_before() {
    let chosen = format!(
        "<primitive id='shelf'>{}</primitive>",
        set_of(META, "m", "requires=unfencing")
    );
    for (defaults, more, theirs, restarts) in [
        ("", "", Some("fencing"), false),
        ("requires=quorum", "", Some("quorum"), false),
        ("requires=unfencing", "", Some("unfencing"), true),
        ("", SCSI, None, true),
        ("", &chosen, None, true),
    ] {
        let layout = joining("", defaults, &format!("{MAIL}{more}"));
        let cib = after_load(&layout);
        assert_eq!(meta_of(&cib, "mail", "requires").as_deref(), theirs);
        for id in ["reset", "repl", "asterisk"] {
            assert_eq!(meta_of(&cib, id, "requires").unwrap(), "fencing");
        }
        assert_eq!(meta_of(&cib, "fence", "requires").unwrap(), "quorum");
        assert_eq!(warnings(&layout).contains("new device: mail"), restarts);
        assert_sound(&cib, "pbx");
    }
    let remote = "<primitive id='far' class='ocf' provider='pacemaker' type='remote'/>";
    assert_contains(
        &warnings(&joining("", "", remote)),
        &["--resource far --set-parameter requires --parameter-value quorum"],
    );
}

#[test]
fn the_default_goes_into_a_set_that_no_rule_limits() {
    for (sets, crm, pcs) in [
        ("", "rsc_defaults requires", "set create meta"),
        (
            "<meta_attributes id='mine'/>",
            "rsc_defaults mine: requires",
            "set update mine meta",
        ),
        (
            "<meta_attributes id='rsc-options'><rule/></meta_attributes>",
            "rsc_defaults rsc-options_2: ",
            "set create meta",
        ),
    ] {
        let layout = Layout {
            cluster: Element::parse(&format!("<cib><rsc_defaults>{sets}</rsc_defaults></cib>"))
                .unwrap(),
            ..example()
        };
        assert_contains(&unwrapped(&layout), &[crm]);
        assert_contains(
            &shells::pcs(&layout.configuration(), &layout.cluster, [0, 12, 0]),
            &[pcs],
        );
    }
}

#[test]
fn a_cluster_that_can_stop_every_host_keeps_its_fencing() {
    let each = [
        power("one", "pcmk_host_list=a,b"),
        power("two", "pcmk_host_map=c:3,4;d:5"),
    ];
    for (properties, devices) in [
        ("", power("all", "")),
        ("", each.concat()),
        ("stonith-watchdog-timeout=10s", String::new()),
    ] {
        let layout = joining(properties, "", &format!("{MAIL}{devices}"));
        let text = unwrapped(&layout);
        assert!(!text.contains("fenc") && !text.contains("reset"), "{text}");
        assert_eq!(
            (changes(&layout), warnings(&layout)),
            (vec![], String::new())
        );
        assert_sound(&after_load(&layout), "pbx");
    }
}

#[test]
fn the_unfencing_through_another_device_is_named() {
    let layout = joining("", "", &power("ipmi", "pcmk_host_list=a"));
    assert_contains(&warnings(&layout), &["restarts ipmi", "the action on"]);
}

#[test]
fn our_fence_never_takes_the_place_of_another_device() {
    for (devices, levels) in [
        (
            SCSI.to_owned(),
            "a: scsi,fence b: scsi,fence c: scsi,fence\n",
        ),
        (
            power("one", "pcmk_host_list=a,b") + &power("two", "pcmk_host_list=a"),
            "a: one two b: one\n",
        ),
    ] {
        let layout = joining("", "", &format!("{MAIL}{devices}"));
        assert_contains(
            &unwrapped(&layout),
            &[&format!("fencing_topology {levels}")],
        );
        assert_contains(
            &changes(&layout).join("\n"),
            &["fencing level 1 of b from unset to "],
        );
        assert_sound(&after_load(&layout), "pbx");
    }
}

/// Returns the layout of another disk, after the load of `first`.
fn next_disk(first: &Layout, name: &str) -> Layout {
    let mut layout = Layout {
        resource: name.into(),
        config_file: format!("/etc/replicator/{name}.toml"),
        repld_unit: Some(format!("repld@{name}")),
        socket: format!("/run/replicator/{name}/nbd.sock"),
        addresses: vec![format!("192.168.1.{}/24", name.len()).parse().unwrap()],
        units: vec![name.into()],
        cluster: after_load(first),
        ..example()
    };
    layout.mounts[0].device = format!("/dev/{name}");
    layout.mounts[0].directory = format!("/srv/{name}");
    layout
}

#[test]
fn another_disk_repeats_nothing_and_is_fenced_together_with_the_first() {
    let second = next_disk(&example(), "rec");
    let new = second.configuration();
    let is_old = |e: &&Element| !e.id().is_empty() && cib::has_id(&second.cluster, e.id());
    assert_eq!(new.all().find(is_old), None);
    assert_eq!(second.conflict(&new), None);
    assert_eq!(
        changes(&second),
        ["a", "b", "c"].map(|n| format!("fencing level 1 of {n} from unset to fence,fence_rec"))
    );
    assert!(!unwrapped(&second).contains("replicator:source"));
    assert_eq!(warnings(&second).lines().count(), 1);
    assert_contains(
        &warnings(&second),
        &["source already sets the source address"],
    );
    for resource in ["pbx", "rec"] {
        assert_sound(&after_load(&second), resource);
    }
    let mut third = next_disk(&second, "mail");
    assert!(!unwrapped(&third).contains("fencing_topology"));
    assert_contains(&warnings(&third), &["fencing levels lack the new device"]);
    third.cluster.change_all(&mut |e| {
        if e.tag == "fencing-level" {
            e.set("devices", "watchdog");
        }
    });
    assert!(!warnings(&third).contains("fencing levels"));
}

#[test]
fn a_level_has_only_the_devices_of_the_disks_on_its_host() {
    let first = Layout {
        other_nodes: vec!["d".into()],
        ..example()
    };
    let second = Layout {
        hosts: ["b", "c", "d"].map(String::from).into(),
        other_nodes: vec!["a".into()],
        ..next_disk(&first, "rec")
    };
    assert_contains(
        &unwrapped(&second),
        &["fencing_topology b: fence,fence_rec c: fence,fence_rec\n"],
    );
}

#[test]
fn a_load_replaces_no_resource_and_runs_nothing_twice() {
    let taken = [
        "fence", "unfence", "address", "asterisk", "g_pbx", "cl_reset",
    ];
    let layout = joining(
        "",
        "",
        &taken.map(|id| format!("<primitive id='{id}'/>")).concat(),
    );
    let new = layout.configuration();
    assert!(taken.iter().all(|id| !cib::has_id(&new, id)));
    assert_eq!(layout.conflict(&new), None);
    for (agent, parameters, subject) in [
        (
            "class='service' type='asterisk.service'",
            "",
            "the unit asterisk",
        ),
        (
            "type='IPaddr2'",
            "ip=192.168.1.100",
            "the address 192.168.1.100",
        ),
        (
            "type='Filesystem'",
            "directory=/srv/pbx/",
            "the mount point /srv/pbx",
        ),
    ] {
        let set = set_of(cib::PARAMETERS, "p", parameters);
        let layout = joining(
            "",
            "",
            &format!("<primitive id='old' {agent}>{set}</primitive>"),
        );
        let conflict = layout.conflict(&layout.configuration()).unwrap();
        assert_contains(&conflict, &[subject, "the resource old"]);
    }
}

#[test]
fn each_resource_may_run_on_its_hosts_and_on_no_other_node() {
    let layout = Layout {
        other_nodes: vec!["w".into(), "far".into()],
        strangers: vec!["far".into()],
        ..joining("symmetric-cluster=false", "", MAIL)
    };
    let text = unwrapped(&layout);
    for id in ["fence", "cl_unfence", "cl_reset", "ms_repl", "g_pbx"] {
        let never = |node| format!(" {id} resource-discovery=never -inf: {node}\n");
        assert_contains(&text, &[&format!(" {id} 0: a\n"), &never("far")]);
        assert_eq!(text.contains(&never("w")), !id.contains("fence"));
    }
    assert_eq!(warnings(&layout).lines().count(), 1);
    assert_contains(&warnings(&layout), &["no device can fence far"]);
}
