//! `integration/real/pacemaker/managed.sh` runs the commands on a real cluster.

use super::*;
use crate::layout::tests::example;
use crate::xml::Element;

fn site() -> Site {
    Site {
        voters: 3,
        reset_unit: Some("replicator-reset@pbx".into()),
        ..Site::default()
    }
}

/// Returns one line for each fault.
fn faults(cib: &Element, site: &Site) -> Vec<String> {
    let cib = cib::resolved(cib);
    let graph = Graph::of(&cib, &|path| path.contains("pbx")).unwrap();
    let line = |fault: Fault| format!("{}: {}", fault.text, fault.command.unwrap_or_default());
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

/// Returns the printed configuration after `edits`. Each is the end of an id, which deletes that
/// element, or `END KEY=VALUE`.
fn edited(edits: &str) -> Element {
    let mut cib = example().configuration();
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
        ("promote-interval-0s", "promote of repl has a time-out of only 20 s"),
        ("files-monitor-interval-30s timeout=1min", "timeout=\"24h\""),
        ("failure-timeout value=100", "failure-timeout --update 180s"),
        ("files-start-interval-0s timeout=10m", "failure-timeout --update 900s"),
        ("stonith-timeout name=fencing-timeout, stonith-timeout value=4min", "--update 360s"),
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
    let mut cib = example().configuration();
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
        &["keeps asterisk with files"],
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
                lacks_fuser: true,
                ..site()
            },
            "psmisc",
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
            "first a witness",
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
        &crate::build::primitive("power", "stonith:fence_ipmilan", &[], &[]),
    );
    assert_faults(&faults(&cib, &site()), &["only one of fence and power"]);
    let levels =
        Element::parse("<fencing-topology><fencing-level devices='fence'/></fencing-topology>");
    assert_faults(&faults(&cib.with(levels), &site()), &[]);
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
