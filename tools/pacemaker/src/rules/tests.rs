//! `integration/real/pacemaker/managed.sh` runs the commands on a real cluster.

use serde_json::json;

use super::*;
use crate::build;
use crate::layout::tests::example;
use crate::xml::Element;

fn site() -> Site {
    Site {
        hosts: example().hosts,
        voters: 3,
        reset_unit: Some("replicator-reset@pbx".into()),
        ..Site::default()
    }
}

/// Returns one line for each fault.
fn faults(cib: &Element, site: &Site) -> Vec<String> {
    let cib = cib::resolved(cib);
    let graph = Graph::of(&cib, &|path| path.contains("pbx")).unwrap();
    let line = |problem: Problem| {
        let step = &problem.advice[0];
        format!(
            "{}: {}",
            problem.text,
            step.command.as_ref().unwrap_or(&step.text)
        )
    };
    judge(&graph, site).into_iter().map(line).collect()
}

#[track_caller]
fn assert_faults(found: &[String], wanted: &[&str]) {
    let agrees = found
        .iter()
        .zip(wanted)
        .all(|(line, part)| line.contains(part));
    assert!(
        agrees && found.len() == wanted.len(),
        "{wanted:?}: {found:#?}"
    );
}

/// Returns the printed configuration with the properties and defaults of version 0.6.0.
fn released() -> Element {
    let mut cib = example().configuration();
    cib.remove(&|e| ["resource-stickiness", "failure-timeout"].contains(&e.get("name")));
    for (section, name, value) in [
        ("crm_config", "stonith-enabled", "true"),
        ("crm_config", "stonith-timeout", "60s"),
        ("rsc_defaults", "resource-stickiness", "200"),
        ("rsc_defaults", "failure-timeout", "180s"),
    ] {
        let section = cib.children.iter_mut().find(|e| e.tag == section).unwrap();
        let pair = Element::new("nvpair", &[("id", name), ("name", name), ("value", value)]);
        section.children[0].children.push(pair);
    }
    cib
}

/// Returns that configuration after `edits`. Each is the end of an id, which deletes that
/// element, or `END KEY=VALUE`.
fn edited(edits: &str) -> Element {
    let mut cib = released();
    for edit in edits.split_terminator(", ") {
        let before = cib.clone();
        match Vec::from_iter(edit.split([' ', '=']))[..] {
            [end, key, value] => cib.change_all(&mut |e| {
                if e.id().ends_with(end) {
                    e.set(key, value);
                }
            }),
            _ => cib.remove(&|e| e.id().ends_with(edit)),
        }
        assert_ne!(cib, before, "{edit}");
    }
    cib
}

#[test]
fn each_fault_of_the_printed_configuration_gets_its_own_warning() {
    #[rustfmt::skip]
    let cases = [
        ("_with_ms_repl", "colocation keeps g_pbx with the promoted ms_repl"),
        ("_with_ms_repl score=5000", "id=\"g_pbx_with_ms_repl_2\""),
        ("_with_ms_repl with-rsc-role=Started", "no mandatory colocation"),
        ("_after_ms_repl", "order starts g_pbx after the promoted ms_repl"),
        ("_after_ms_repl kind=Optional", "no mandatory order"),
        ("_after_ms_repl first-action=start", "no mandatory order"),
        ("_after_ms_repl then-action=", "no mandatory order"),
        ("_after_ms_repl symmetrical=false", "no mandatory order"),
        ("repl-monitor-interval-3s", "no monitor for the role Promoted"),
        ("repl-monitor-interval-4s enabled=false", "interval=\"6s\""),
        ("repl-monitor-interval-4s interval=3", "has the interval of another one"),
        ("disk-monitor-interval-3s", "disk has no monitor"),
        ("asterisk-monitor-interval-5s", "asterisk has no monitor"),
        ("address-monitor-interval-5s", "address has no monitor"),
        ("promote-interval-0s", "promote of repl has a time-out of only 20 s"),
        ("files-monitor-interval-30s timeout=1min", "timeout=\"24h\""),
        ("stonith-timeout value=5s", "has stonith-timeout=5s"),
        ("stonith-enabled value=no", "fencing is off"),
        ("stonith-enabled value=no, stonith-enabled name=fencing-enabled", "fencing-enabled --update true"),
        ("fence", "there is no fence device"),
        ("-provides", "fence lacks provides=unfencing"),
        ("cl_unfence", "stays fenced"),
        ("rsc_defaults-meta_attributes-requires", "each change of the fence device restarts it"),
        ("no-quorum-policy value=ignore", "no-quorum-policy --update freeze"),
        ("fence-reaction", "lacks fence-reaction=panic"),
        ("cl_reset", "nothing resets a host"),
        ("promotable", "no node is promoted"),
        ("promoted-max value=2", "exactly one node"),
    ];
    for (edits, warning) in cases {
        assert_faults(&faults(&edited(edits), &site()), &[warning]);
    }
}

#[test]
fn tuning_and_other_spellings_get_no_warning() {
    for edits in [
        "",
        "-notify, interleave, dc-deadtime, stickiness, multiple-active, failure-timeout",
        "_with_ms_repl with-rsc-role=Master, _with_ms_repl score=+INFINITY",
        "repl-monitor-interval-3s role=Master, repl-monitor-interval-4s role=",
        "files-monitor-interval-10s, files-monitor-interval-30s, -start-interval-0s",
        "fence type=fence_ipmilan, cl_unfence, cl_reset, no-quorum-policy, fence-reaction",
    ] {
        assert_faults(&faults(&edited(edits), &site()), &[]);
    }
}

/// Returns the printed configuration without its group, and with these constraints.
fn ungrouped(constraints: &str) -> Element {
    let mut cib = released();
    let group = cib.children[0].children.pop().unwrap();
    cib.children[0]
        .children
        .extend(cib::primitives(&group).cloned());
    cib.children[1] = Element::parse(&format!("<constraints>{constraints}</constraints>")).unwrap();
    let tag = "<tags><tag id='users'><obj_ref id='address'/><obj_ref id='asterisk'/></tag></tags>";
    cib.with(Element::parse(tag))
}

#[test]
fn sets_tags_and_a_reversed_colocation_tie_the_resources_too() {
    let set = |options: &str, ids: &str| {
        let members = ids
            .split(' ')
            .map(|id| format!("<resource_ref id='{id}'/>"));
        format!(
            "<resource_set {options}>{}</resource_set>",
            String::from_iter(members)
        )
    };
    let judged = |together: &str, options: &str, ordered: &str| {
        let constraints = format!(
            "<rsc_colocation rsc='ms_repl' rsc-role='Master' with-rsc='files' score='INFINITY'/>\
             <rsc_colocation score='INFINITY'>{}</rsc_colocation><rsc_order>{}{}</rsc_order>",
            set("", together),
            set("action='promote'", "ms_repl"),
            set(options, ordered)
        );
        faults(&ungrouped(&constraints), &site())
    };
    let all = "disk files users";
    assert_faults(&judged(all, "", all), &[]);
    assert_faults(
        &judged("disk files", "", all),
        &[
            "keeps asterisk with files",
            "keeps address with the promoted ms_repl",
        ],
    );
    assert_faults(
        &judged(all, "", "disk files"),
        &["starts asterisk after files"],
    );
    assert_faults(
        &judged(all, "", "files disk users"),
        &["files starts before disk"],
    );
    assert_faults(
        &judged(all, "sequential='false'", all),
        &["files after disk", "asterisk after files"],
    );
}

/// Judges the printed configuration on three nodes, with the resource `x` and these constraints.
fn with_x(agent: &str, constraints: &str) -> Vec<String> {
    let mut cib = released();
    let x = build::primitive("x", agent, &[], crate::table::OTHER);
    cib.append("resources", &x);
    let more = Element::parse(&format!("<all>{constraints}</all>")).unwrap();
    cib.children[1].children.extend(more.children);
    let nodes = ["a", "b", "c"].map(|name| Element::new("node", &[("uname", name)]));
    faults(&cib.with([Element::new("nodes", &[]).with(nodes)]), &site())
}

#[test]
fn every_kind_of_resource_must_stay_with_the_disk_unless_it_is_apart_on_purpose() {
    let (address, agent) = ("ocf:heartbeat:IPaddr2", "ocf:maker:phones");
    let after = "<rsc_order first='files' then='x'/>";
    let before = "<rsc_order first='x' then='asterisk'/>";
    let with = |score| format!("<rsc_colocation rsc='x' with-rsc='g_pbx' score='{score}'/>");
    let at = |id, node, score| {
        format!("<rsc_location id='{id}' rsc='x' node='{node}' score='{score}'/>")
    };
    let only_on_c = "<rsc_location rsc='x'><rule score='-INFINITY'>\
                     <expression attribute='#uname' operation='ne' value='c'/></rule></rsc_location>";
    let bans = |id| at(id, "a", "-INFINITY") + &at(id, "b", "-INFINITY");
    let (loose, unordered) = (
        &["colocation keeps x with"][..],
        &["order starts x after"][..],
    );
    for (kind, constraints, wanted) in [
        (address, after.to_owned(), loose),
        (address, before.to_owned(), loose),
        (address, with("INFINITY"), &[]),
        (address, String::new(), &[]),
        (agent, after.to_owned(), loose),
        (agent, with("INFINITY"), unordered),
        (agent, with("INFINITY") + after, &[]),
        (agent, before.to_owned(), &[]),
        (agent, with("100") + after, loose),
        (agent, with("-100") + after, &[]),
        (agent, bans("ban") + after, &[]),
        (agent, bans("cli-ban") + after, loose),
        (agent, only_on_c.to_owned() + after, &[]),
        (agent, at("ban", "c", "-INFINITY") + after, loose),
        (agent, at("home", "a", "INFINITY") + after, loose),
        ("systemd:reports", with("-INFINITY") + after, &[]),
        ("ocf:heartbeat:MailTo", with("INFINITY"), &[]),
    ] {
        assert_faults(&with_x(kind, &constraints), wanted);
    }
}

#[test]
fn a_maker_s_agent_needs_a_monitor() {
    let own = "asterisk class=ocf, asterisk provider=maker";
    assert_faults(&faults(&edited(own), &site()), &[]);
    let unwatched = edited(&format!("{own}, asterisk-monitor-interval-5s"));
    assert_faults(&faults(&unwatched, &site()), &["asterisk has no monitor"]);
}

#[test]
fn a_template_and_the_defaults_count_as_the_resource_s_own() {
    let mut cib =
        edited("promote-interval-0s, asterisk-monitor-interval-5s, asterisk template=unit");
    let template = "<template id='unit' class='systemd' type='asterisk'><operations>\
                    <op name='monitor' interval='10'/></operations></template>";
    cib.append("resources", &Element::parse(template).unwrap());
    let defaults = "<op_defaults><meta_attributes><nvpair name='timeout' value='2min'/></meta_attributes></op_defaults>";
    assert_faults(&faults(&cib.with(Element::parse(defaults)), &site()), &[]);
}

#[test]
fn the_host_and_the_votes_count_too() {
    for (site, warning) in [
        (
            Site {
                enabled: vec!["asterisk".into()],
                ..site()
            },
            "systemctl disable asterisk",
        ),
        (
            Site {
                disconnects_clients: true,
                ..site()
            },
            "disconnect_clients_after_ms",
        ),
        (
            Site {
                renamed: vec!["a.lan:a".into()],
                ..site()
            },
            "pcmk_host_map",
        ),
        (
            Site {
                voters: 2,
                ..site()
            },
            "add a witness, or a power fence",
        ),
        (
            Site {
                corosync_votes: Some(2),
                ..site()
            },
            "first a QDevice",
        ),
    ] {
        assert_faults(&faults(&edited(""), &site), &[warning]);
    }
}

#[test]
fn a_second_fence_device_needs_levels() {
    let mut cib = edited("");
    cib.append(
        "resources",
        &build::primitive("power", "stonith:fence_ipmilan", &[], &[]),
    );
    assert_faults(&faults(&cib, &site()), &["only one of fence and power"]);
    for devices in ["power", "fence", "fence,power"] {
        assert_faults(&faults(&with_level(cib.clone(), devices), &site()), &[]);
    }
}

/// Adds a fencing level for all hosts.
fn with_level(mut cib: Element, devices: &str) -> Element {
    let level = [
        ("id", "all"),
        ("target-pattern", ".*"),
        ("devices", devices),
    ];
    cib.append("fencing-topology", &Element::new("fencing-level", &level));
    cib
}

fn with_resource(mut cib: Element, id: &str, agent: &str, requires: &str) -> Element {
    let meta = Vec::from_iter((!requires.is_empty()).then(|| ("requires", requires.to_owned())));
    cib.append(
        "resources",
        &build::with_meta(build::primitive(id, agent, &[], &[]), &meta),
    );
    cib
}

#[test]
fn each_host_needs_another_one_that_may_use_fence_repl() {
    let banned = "fence is banned from a (ban-a), so Pacemaker cannot fence c: cibadmin --delete";
    for (hosts, wanted) in [(&["a"][..], &[][..]), (&["a", "b"], &[banned])] {
        let mut cib = edited("");
        let nodes = ["a", "b", "c"].map(|n| Element::new("node", &[("id", n), ("uname", n)]));
        cib.children.push(Element::new("nodes", &[]).with(nodes));
        for host in hosts {
            let ban = build::never_on(&format!("ban-{host}"), "fence", host);
            cib.append("constraints", &ban);
        }
        assert_faults(&faults(&cib, &site()), wanted);
    }
}

#[test]
fn the_fences_of_all_disks_share_a_level() {
    let mut cib = with_resource(edited(""), "fence_rec", "stonith:fence_repl", "quorum");
    cib.children[0]
        .children
        .last_mut()
        .unwrap()
        .children
        .extend(build::set(
            cib::PARAMETERS,
            "fence_rec",
            &[("config", "/etc/replicator/rec.toml".to_owned())],
        ));
    let level = r#"target="c" index="1" devices="fence,fence_rec""#;
    assert_faults(&faults(&cib, &site()), &[level]);
    let partly = with_level(cib.clone(), "fence_rec");
    assert_faults(
        &faults(&partly, &site()),
        &[r#"id="all" target-pattern=".*" devices="fence_rec,fence""#],
    );
    assert_faults(&faults(&with_level(cib, "fence_rec,fence"), &site()), &[]);
}

#[test]
fn a_short_failure_timeout_is_overridden_only_for_our_resources() {
    for (edits, value) in [
        ("failure-timeout value=100", "180s"),
        ("files-start-interval-0s timeout=10m", "900s"),
        (
            "stonith-timeout name=fencing-timeout, stonith-timeout value=4min",
            "360s",
        ),
    ] {
        let wanted = ["ms_repl", "g_pbx"].map(|id| {
            format!("--resource {id} --set-parameter failure-timeout --parameter-value {value}")
        });
        assert_faults(&faults(&edited(edits), &site()), &[&wanted[0], &wanted[1]]);
    }
}

const DEFAULT: &str = "rsc_defaults-meta_attributes-requires";

#[test]
fn a_repair_sets_the_default_requires_only_if_the_admin_has_none() {
    let sets_default = "--type rsc_defaults --name requires --update fencing";
    let overrides = "--resource g_pbx --set-parameter requires --parameter-value fencing";
    for (edits, wanted, unwanted) in [
        (
            DEFAULT.to_owned(),
            "default requires from unset to fencing",
            "g_pbx",
        ),
        (
            format!("{DEFAULT} value=unfencing"),
            overrides,
            sets_default,
        ),
        (
            format!("{DEFAULT}, cl_unfence, fence"),
            sets_default,
            "g_pbx",
        ),
        (
            format!("{DEFAULT} value=unfencing, fence"),
            overrides,
            sets_default,
        ),
        (
            format!("{DEFAULT} value=quorum, fence"),
            "fence_repl",
            "--name requires",
        ),
        (
            "stonith-enabled value=off".to_owned(),
            "stonith-enabled from off to true",
            "requires",
        ),
    ] {
        let found = faults(&edited(&edits), &site());
        assert_faults(&found, &[wanted]);
        assert!(!found[0].contains(unwanted), "{found:?}");
    }
    let cib = with_resource(edited(DEFAULT), "far", "ocf:pacemaker:remote", "");
    assert_faults(
        &faults(&cib, &site()),
        &["far --set-parameter requires --parameter-value quorum"],
    );
}

#[test]
fn a_default_that_disables_the_unfencing_of_another_device_is_removed() {
    let with_scsi = |edits| {
        with_level(
            with_resource(edited(edits), "scsi", "stonith:fence_scsi", ""),
            "scsi,fence",
        )
    };
    let found = faults(&with_scsi(""), &site());
    assert_faults(&found, &["no resource waits until scsi"]);
    repl_testing::assert_contains(
        &found[0],
        &[
            "from fencing to unset",
            "--resource g_pbx ",
            "--resource ms_repl ",
            "--name requires --delete",
        ],
    );
    assert_faults(&faults(&with_scsi(DEFAULT), &site()), &[]);
    let chosen = with_resource(
        with_scsi(""),
        "shelf",
        "ocf:heartbeat:LVM-activate",
        "unfencing",
    );
    assert_faults(&faults(&chosen, &site()), &[]);
}

/// The lines of `IPsrcaddr` in the versions 4.12 and 4.16 of resource-agents.
const OLD_AGENT: &str = "$CMDCHANGE $ROUTE_WO_SRC src $1 ||";
const NEW_AGENT: &str = "$CMDCHANGE $ROUTE_WO_SRC dev $INTERFACE $PROTO src $1 ||";

/// Judges a host whose default route has these flags. `source` is that of its network's route.
fn route_faults(cib: &Element, agent: &str, flags: &[&str], source: Option<&str>) -> Vec<String> {
    let interfaces =
        json!([{"ifname": "eth1", "addr_info": [{"local": "192.168.1.1", "prefixlen": 24}]}]);
    let mut all = vec![
        json!({"dst": "default", "gateway": "192.168.1.254", "dev": "eth1", "flags": flags}),
        json!({"dst": "192.168.1.0/25", "dev": "eth1", "prefsrc": "192.168.1.100", "flags": []}),
        json!({"type": "local", "dst": "192.168.1.1", "dev": "eth1", "table": "local", "flags": []}),
    ];
    all.extend(
        source.map(
            |ip| json!({"dst": "192.168.1.0/24", "dev": "eth1", "prefsrc": ip, "metric": 100}),
        ),
    );
    let network = routes::Network::of(&interfaces, &all.into(), agent);
    faults(cib, &Site { network, ..site() })
}

fn with_ipsrcaddr(more: &[(&str, String)]) -> Element {
    let parameters = [&[("ipaddress", "192.168.1.100".to_owned())], more].concat();
    let mut cib = released();
    cib.change_all(&mut |e| {
        if e.id() == "source" {
            *e = build::primitive("source", "ocf:heartbeat:IPsrcaddr", &parameters, &[]);
        }
    });
    cib
}

#[test]
fn ipsrcaddr_is_replaced_only_on_a_host_where_it_fails() {
    let (cib, own) = (with_ipsrcaddr(&[]), Some("192.168.1.1"));
    let found = route_faults(&cib, OLD_AGENT, &["onlink"], own);
    assert_faults(&found, &["source cannot start on this host"]);
    repl_testing::assert_contains(
        &found[0],
        &[
            "asterisk --set-parameter is-managed --parameter-value false",
            "g_pbx --set-parameter ordered --parameter-value false",
            r#"provider="replicator" type="source""#,
            "; crm_resource --resource g_pbx --delete-parameter ordered",
            "; crm_resource --resource asterisk --delete-parameter is-managed",
        ],
    );
    let mut ordered = cib.clone();
    ordered.append("constraints", &build::order("asterisk", "source", false));
    assert_faults(
        &route_faults(&ordered, OLD_AGENT, &["onlink"], own),
        &["restarts the resources after it: cibadmin --replace"],
    );
    let narrow = with_ipsrcaddr(&[("destination", "192.168.1.0/24".to_owned())]);
    assert_faults(&route_faults(&cib, OLD_AGENT, &[], own), &[]);
    assert_faults(&route_faults(&cib, NEW_AGENT, &["onlink"], own), &[]);
    assert_faults(&route_faults(&narrow, OLD_AGENT, &["onlink"], own), &[]);
    assert_faults(&route_faults(&released(), OLD_AGENT, &["onlink"], own), &[]);
}

#[test]
fn a_route_that_ipsrcaddr_has_lost_or_left_behind_is_restored() {
    let command =
        "ip route replace 192.168.1.0/24 dev eth1 proto kernel scope link src 192.168.1.1";
    let (old, new, moving) = (with_ipsrcaddr(&[]), released(), Some("192.168.1.100"));
    let with_metric = format!("{command} metric 100");
    assert_faults(&route_faults(&new, OLD_AGENT, &[], None), &[command]);
    assert_faults(&route_faults(&new, OLD_AGENT, &[], moving), &[&with_metric]);
    assert_faults(
        &route_faults(&old, OLD_AGENT, &["onlink"], moving),
        &["would lose", "cannot start"],
    );
    assert_faults(&route_faults(&old, OLD_AGENT, &[], moving), &[]);
}

#[test]
fn a_unit_that_starts_the_database_s_instances_counts_as_the_database() {
    let site = Site {
        enabled: vec!["postgresql.service".into()],
        ..site()
    };
    let cib = edited("asterisk type=postgresql@15-main");
    assert_faults(
        &faults(&cib, &site),
        &["systemctl disable postgresql.service"],
    );
}

/// Returns the printed configuration for two hosts, in a cluster with these devices and levels.
fn pair(devices: &[(&str, &str)], levels: &[(&str, &str)]) -> Element {
    let device = |(id, rest): &(&str, &str)| {
        let (agent, setting) = rest.split_once(' ').unwrap_or((rest, "ip=1"));
        let (name, value) = setting.split_once('=').unwrap();
        format!(
            "<primitive id='{id}' class='stonith' type='{agent}'><instance_attributes>\
             <nvpair name='{name}' value='{value}'/></instance_attributes></primitive>"
        )
    };
    let level =
        |(target, devices): &(&str, &str)| format!("<fencing-level {target} devices='{devices}'/>");
    let cluster = format!(
        "<cib><resources>{}</resources><fencing-topology>{}</fencing-topology></cib>",
        String::from_iter(devices.iter().map(device)),
        String::from_iter(levels.iter().map(level))
    );
    let mut layout = example();
    layout.hosts = pair_site().hosts;
    (layout.is_pair, layout.cluster) = (true, Element::parse(&cluster).unwrap());
    let new = layout.configuration();
    let mut cib = layout.loaded(&new);
    for set in new.section("crm_config") {
        cib.append("crm_config", set);
    }
    cib
}

fn pair_site() -> Site {
    Site {
        hosts: vec!["a".into(), "b".into()],
        voters: 2,
        corosync_votes: Some(2),
        corosync_flags: Flags {
            is_two_node: true,
            waits_for_all: true,
            is_quorate: true,
        },
        ..Site::default()
    }
}

#[test]
fn two_hosts_need_a_fence_that_always_cuts_the_power() {
    type Pairs<'a> = &'a [(&'a str, &'a str)];
    let (power, dump) = (("p", "fence_apc"), ("k", "fence_kdump"));
    let (ping, own) = (("k", "fence_crosslink"), ("p", "fence_mine"));
    let (on_a, on_b, on_all) = ("target='a'", "target='b'", "target-pattern='x.*'");
    let lack = "add a witness, or a power fence under Pacemaker";
    let pings = "can leave it running: k only sends pings: remove k";
    let cases: [(Pairs<'_>, Pairs<'_>, &[&str]); 15] = [
        (&[power], &[], &[]),
        (&[], &[], &[lack]),
        (&[dump], &[], &[lack]),
        (&[("s", "fence_scsi")], &[], &[lack]),
        (&[("s", "fence_sbd")], &[], &["s succeeds also while sbd"]),
        (
            &[own],
            &[],
            &["replicator-ends-host --parameter-value true"],
        ),
        (&[("p", "fence_apc pcmk_host_list=a")], &[], &["of b, so"]),
        (&[power, dump], &[], &[]),
        (&[power, dump], &[(on_a, "k"), (on_a, "p")], &[]),
        (&[power, dump], &[(on_a, "k")], &["level of a has p"]),
        (
            &[("p", "fence_apc action=on")],
            &[],
            &["remove action from p"],
        ),
        (&[power, ping], &[], &[pings]),
        (&[power, ping], &[(on_a, "k,p"), (on_b, "k,p")], &[]),
        (
            &[power, ping],
            &[(on_a, "p"), (on_b, "p"), (on_b, "k")],
            &[pings],
        ),
        (&[power, ping], &[(on_all, "k,p")], &[pings]),
    ];
    for (devices, levels, wanted) in cases {
        let cib = pair(devices, levels);
        let mut found = faults(&cib, &pair_site());
        // Without a power fence, the verb refuses before it prints `fence_repl`.
        found.truncate(wanted.len().max(1));
        assert_faults(&found, wanted);
        let counts = |host| crate::power::always_ends(&cib, host);
        assert_eq!(counts("a") && counts("b"), wanted.is_empty(), "{devices:?}");
    }
}

/// Adds `NAME=VALUE` to the device `p`, in a set with this tag.
fn with_setting(cib: &Element, tag: &str, name: &str, value: &str) -> Element {
    let (mut cib, set) = (cib.clone(), build::set(tag, "p", &[(name, value.into())]));
    cib.change_all(&mut |e| {
        if e.tag == "primitive" && e.id() == "p" {
            e.children.extend(set.clone());
        }
    });
    cib
}

#[test]
fn an_admin_can_vouch_only_for_a_device_that_may_end_its_host() {
    for (agent, counts) in [("fence_mine", true), ("fence_sbd", false)] {
        let cib = pair(&[("p", agent)], &[]);
        let cib = with_setting(&cib, cib::META, crate::power::VOUCH, "true");
        assert_eq!(crate::power::always_ends(&cib, "a"), counts);
    }
}

#[test]
fn a_watchdog_keeps_every_fence_from_counting() {
    let mut cib = pair(&[("p", "fence_apc")], &[("target='a'", "p")]);
    let timeout = [("stonith-watchdog-timeout", "10s".into())];
    let set = build::set("cluster_property_set", "more", &timeout);
    cib.append("crm_config", &set.unwrap());
    assert!(!crate::power::always_ends(&cib, "a"));
    assert_faults(&faults(&cib, &pair_site()), &["SBD's watchdog succeeds"]);
}

#[test]
fn no_power_fence_waits_for_the_shutdown_of_its_own_host() {
    let own = [
        ("p", "fence_ipmilan pcmk_host_list=a"),
        ("q", "fence_ipmilan pcmk_host_list=b"),
    ];
    let mut cib = pair(&own, &[]);
    assert_faults(&faults(&cib, &pair_site()), &[]);
    cib.remove(&|e| e.id() == "q_not_on_b");
    assert_faults(
        &faults(&cib, &pair_site()),
        &["q can run on its own target"],
    );

    let shared = pair(&[("p", "fence_aws")], &[]);
    assert_faults(&faults(&shared, &pair_site()), &["pcmk_action_limit"]);
    let parallel = with_setting(&shared, cib::PARAMETERS, "pcmk_action_limit", "2");
    assert_faults(&faults(&parallel, &pair_site()), &[]);
}

#[test]
fn only_a_difference_between_the_delays_settles_the_race() {
    for (of_a, of_b, is_settled) in [
        ("pcmk_delay_base=5s", "pcmk_delay_base=5s", false),
        ("pcmk_delay_base=5s", "delay=5", false),
        (
            "pcmk_delay_base=a:5s;b:5s",
            "pcmk_delay_base=a:0;b:5",
            false,
        ),
        (
            "pcmk_delay_base=a:5s;b:0s",
            "pcmk_delay_base=a:5s;b:0s",
            true,
        ),
        ("delay=5", "ip=1", true),
        ("pcmk_delay_max=15", "pcmk_delay_max=15", true),
    ] {
        let [p, q] = [of_a, of_b].map(|setting| format!("fence_apc {setting}"));
        let mut cib = pair(
            &[("p", &p), ("q", &q)],
            &[("target='a'", "p"), ("target='b'", "q")],
        );
        assert_faults(&faults(&cib, &pair_site()), &[]);
        cib.remove(&|e| e.get("name") == "priority-fencing-delay");
        let wanted = Vec::from_iter((!is_settled).then_some("the same delay of 5 s"));
        assert_faults(&faults(&cib, &pair_site()), &wanted);
    }
}

#[test]
fn a_repaired_device_is_tried_within_a_minute() {
    let mut cib = pair(&[("p", "fence_apc")], &[]);
    cib.remove(&|e| e.get("name") == "cluster-recheck-interval");
    assert_faults(&faults(&cib, &pair_site()), &["-interval --update 60s"]);
}

#[test]
fn two_hosts_need_a_delay_and_a_quorum_that_waits_for_both() {
    let printed = pair(&[("p", "fence_apc")], &[]);
    let without = |names: &[&str]| {
        let mut cib = printed.clone();
        cib.remove(&|e| names.contains(&e.get("name")));
        cib
    };
    let site = |votes, is_two_node, waits_for_all| Site {
        corosync_votes: Some(votes),
        corosync_flags: Flags {
            is_two_node,
            waits_for_all,
            is_quorate: true,
        },
        ..pair_site()
    };
    let (delay, priority) = ("priority-fencing-delay", "priority");
    let usual = pair_site();
    assert_faults(
        &faults(&without(&[delay]), &usual),
        &["-delay --update 10s"],
    );
    assert_faults(
        &faults(&without(&[priority]), &usual),
        &["off: crm_resource"],
    );
    assert_faults(&faults(&without(&[delay]), &site(3, false, false)), &[]);
    assert_faults(
        &faults(&printed, &site(2, true, false)),
        &["remove that line"],
    );

    let own_delay = pair(&[("p", "fence_apc pcmk_delay_max=15")], &[]);
    assert!(own_delay.all().all(|e| !e.get("name").contains(priority)));
    assert_faults(&faults(&own_delay, &usual), &[]);

    let mut ignores = printed.clone();
    ignores.change_all(&mut |e| {
        if e.get("name") == "no-quorum-policy" {
            e.set("value", "ignore");
        }
    });
    assert_faults(&faults(&ignores, &usual), &["--update freeze"]);
    // That command would end the failover of a cluster without two_node.
    assert_faults(&faults(&ignores, &site(2, false, false)), &["two_node: 1"]);
}

#[test]
fn a_device_counts_only_if_the_other_host_may_use_it() {
    let ban = |rest: &str| format!("<rsc_location id='l' rsc='p' {rest}</rsc_location>");
    let rule =
        "><rule score='-INFINITY'><expression attribute='#uname' operation='ne' value='a'/></rule>";
    let until = |end| {
        let date = format!("<date_expression operation='lt' end='{end}'/></rule>");
        ban(&rule.replace("</rule>", &date))
    };
    let banned =
        "p is banned from b (l), so Pacemaker cannot cut the power of a: cibadmin --delete";
    let stop = "<meta_attributes><nvpair name='target-role' value='Stopped'/></meta_attributes>";
    for (place, xml, wanted) in [
        ("constraints", ban("node='a' score='-INFINITY'>"), &[][..]),
        ("constraints", ban("node='b' score='100'>"), &[]),
        ("constraints", ban("node='b' score='-1'>"), &[banned]),
        ("constraints", ban(rule), &[banned]),
        ("constraints", until("2999-01-31 12:00:00Z"), &[banned]),
        ("constraints", until("2020-01-31 12:00:00Z"), &[]),
        ("constraints", until("2020-01-31 12:00:00 -05:00"), &[]),
        ("primitive", stop.to_owned(), &["p is disabled"]),
    ] {
        let devices = [
            ("p", "fence_apc pcmk_host_list=a"),
            ("q", "fence_apc pcmk_host_list=b"),
        ];
        let mut cib = pair(&devices, &[]);
        for node in ["a", "b"] {
            cib.append(
                "nodes",
                &Element::new("node", &[("id", node), ("uname", node)]),
            );
        }
        cib.change_all(&mut |e| {
            if e.tag == place && ["", "p"].contains(&e.id()) {
                e.children.push(Element::parse(&xml).unwrap());
            }
        });
        assert_faults(&faults(&cib, &pair_site()), wanted);
        assert_eq!(crate::power::always_ends(&cib, "a"), wanted.is_empty());
    }
}
