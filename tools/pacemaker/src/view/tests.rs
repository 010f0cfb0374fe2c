//! `integration/real/pacemaker/managed.sh` compares the view with real shutdowns.

use super::*;
use crate::layout::tests::example;

const SERVICE: &str = "disk files address source asterisk";

/// Returns the output of `crm_mon` while `ids` run on `host`. pbx-b has the attributes `of_b`.
fn status(host: &str, ids: &str, of_b: &str, more: &str) -> Element {
    let one =
        |id, role| format!("<resource id='{id}' role='{role}'><node name='{host}'/></resource>");
    let service = String::from_iter(ids.split(' ').map(|id| one(id, "Started")));
    let xml = format!(
        "<result><summary><current_dc present='true' with_quorum='true'/></summary><nodes>\
         <node name='pbx-a.lan' id='1' online='true'/><node name='pbx-b.lan' id='2' {of_b}/></nodes>\
         <resources>{}{service}</resources>{more}</result>",
        one("repl", "Promoted")
    );
    Element::parse(&xml).unwrap()
}

/// Returns the view if pbx-b would run `moved` without pbx-a.
fn view(now: &Element, moved: &str, votes: u32) -> View {
    let nodes = "<nodes><node id='1' uname='pbx-a.lan'/><node id='2' uname='pbx-b.lan'/></nodes>";
    let scores = "<status><node_state id='1' name='master-repl'/><node_state id='2' name='master-repl'/></status>";
    let cib = example()
        .configuration()
        .with([nodes, scores].map(|xml| Element::parse(xml).unwrap()));
    let votes = format!("Expected votes: 3\nTotal votes: {votes}\nQuorum: 2\n1 1\n2 1");
    let scene = Scene {
        config: &repl_testing::Site::new("abw").config,
        me: "pbx-b",
        graph: &Graph::of(&cib, &|_| true).unwrap(),
        status: now,
        votes: &Votes::parse(&votes).unwrap(),
    };
    let view = scene.view(&|shutdown, _| {
        Ok(
            match shutdown.filter(|shutdown| shutdown.node == "pbx-a.lan") {
                Some(shutdown) if shutdown.keeps_quorum => status("pbx-b.lan", moved, "", ""),
                Some(_) => Element::new("result", &[]),
                None => now.clone(),
            },
        )
    });
    view.unwrap().unwrap()
}

#[test]
fn the_service_survives_only_with_every_resource_that_runs_now() {
    let on_b = AfterStop::RunsOn("pbx-b".into());
    for (runs, moved, votes, after) in [
        (SERVICE, SERVICE, 3, &on_b),
        (SERVICE, "disk files", 3, &AfterStop::Ends),
        ("disk files", "disk files", 3, &on_b),
        (SERVICE, SERVICE, 2, &AfterStop::NoQuorum),
    ] {
        let view = view(
            &status("pbx-a.lan", runs, "online='true'", ""),
            moved,
            votes,
        );
        assert_eq!(&view.stops["pbx-a"], after);
        assert_eq!(view.stops["pbx-b"], AfterStop::RunsOn("pbx-a".into()));
        assert_eq!(view.missing.is_empty(), runs == SERVICE);
    }
    assert!(
        view(&status("pbx-a.lan", "", "", ""), "", 3)
            .stops
            .is_empty()
    );
}

#[test]
fn an_obstacle_is_named_only_if_it_bars_the_service() {
    let ban = |resource, weight| {
        format!(
            "<bans><ban id='cli-ban-x' resource='{resource}' node='pbx-b.lan' weight='{weight}'/></bans>"
        )
    };
    let failed = |count, code| {
        format!(
            "<node_history><node name='pbx-b.lan'><resource_history id='files' fail-count='{count}' \
             migration-threshold='3'/></node></node_history><failures><failure op_key='files_start_0' \
             node='pbx-b.lan' exitcode='{code}' exitreason='no &amp;apos;fuser&amp;apos;'/></failures>"
        )
    };
    let online = "online='true'";
    for (of_b, more, text) in [
        ("", String::new(), "pbx-b is offline in Pacemaker"),
        (
            "online='true' standby='true' pending='true'",
            String::new(),
            "pbx-b is offline in Pacemaker",
        ),
        (
            online,
            ban("g_pbx", -1_000_000),
            "g_pbx is banned from pbx-b (cli-ban-x)",
        ),
        (online, ban("g_pbx", -50), ""),
        (online, ban("fence", -1_000_000), ""),
        (
            online,
            failed(3, 1),
            "files has a fail count of 3 on pbx-b (no 'fuser')",
        ),
        (
            online,
            failed(1, 5),
            "files has failed on pbx-b (no 'fuser')",
        ),
        (online, failed(2, 1), ""),
        // A failed probe has no count.
        (
            online,
            failed(0, 5).replace("id='files'", "id='other'"),
            "files has failed on pbx-b (no 'fuser')",
        ),
    ] {
        let found = view(&status("pbx-a.lan", SERVICE, of_b, &more), "", 3).obstacles;
        assert_eq!(
            String::from_iter(found.into_iter().map(|one| one.text)),
            text
        );
    }
}

#[test]
fn an_election_gives_no_view_and_no_error() {
    let cib = example().configuration();
    let status = "<result><summary><current_dc present='false'/></summary></result>";
    let scene = Scene {
        config: &repl_testing::Site::new("abw").config,
        me: "pbx-b",
        graph: &Graph::of(&cib, &|_| true).unwrap(),
        status: &Element::parse(status).unwrap(),
        votes: &Votes::parse("Expected votes: 3\nTotal votes: 3\nQuorum: 2\n1 1\n2 1").unwrap(),
    };
    let view = scene.view(&|_, _| Err("a simulation needs a controller".to_owned()));
    assert_eq!(view, Ok(None));
}

/// Returns the view of a real cluster whose standbys lacked our agents, after `change` has edited
/// its configuration and its status. The scheduler changes nothing.
fn recorded(hosts: &str, change: impl Fn(&mut Element, &mut Element)) -> View {
    let files = [
        include_str!("no-agents.cib.xml"),
        include_str!("no-agents.status.xml"),
    ];
    let [mut cib, mut status] = files.map(|xml| Element::parse(xml).unwrap());
    change(&mut cib, &mut status);
    let scene = Scene {
        config: &repl_testing::Site::new(hosts).config,
        me: "pbx-a",
        graph: &Graph::of(&cib, &|_| true).unwrap(),
        status: &status,
        votes: &Votes::parse("Expected votes: 3\nTotal votes: 3\nQuorum: 2\n1 1\n2 1\n3 1")
            .unwrap(),
    };
    scene.view(&|_, _| Ok(status.clone())).unwrap().unwrap()
}

/// Returns the first obstacle as one line.
fn first_obstacle(view: &View) -> String {
    let found = &view.obstacles[0];
    format!(
        "{:?}: {}: {}",
        found.kind,
        found.text,
        found.step.command.as_ref().unwrap()
    )
}

fn forget_probes(cib: &mut Element) {
    cib.remove(&|e| e.get("rc-code") == "5");
}

fn add_instance(status: &mut Element, node: &str) {
    let xml = format!("<resource id='repl' role='Unpromoted'><node name='{node}'/></resource>");
    status.children.extend(Element::parse(&xml));
}

fn set_on_clone(cib: &mut Element, name: &'static str, value: &str) {
    cib.change_all(&mut |e| {
        if e.id() == "ms_repl" {
            e.remove(&|pair| pair.get("name") == name);
            e.children.extend(crate::build::set(
                cib::META,
                "x",
                &[(name, value.to_owned())],
            ));
        }
    });
}

#[test]
fn a_failed_probe_is_named_although_crm_mon_hides_it() {
    let view = recorded("abc", |_, _| {});
    assert_eq!(view.obstacles.len(), 2);
    assert_eq!(
        first_obstacle(&view),
        "Failure: the probe of disk, source, repl on pbx-b found an agent or its software not \
         installed: crm_resource --refresh --resource g_pbx --node pbx-b && crm_resource --refresh \
         --resource ms_repl --node pbx-b"
    );
}

#[test]
fn a_host_without_a_score_is_awaited_only_if_it_will_get_one() {
    type Change = fn(&mut Element, &mut Element);
    let cases: [(Change, &str); 5] = [
        (
            |_, status| add_instance(status, "pbx-b"),
            "Passing: pbx-b has no promotion score yet",
        ),
        (
            |_, _| {},
            "Order: Pacemaker does not start ms_repl on pbx-b: crm_simulate",
        ),
        (
            |cib, _| set_on_clone(cib, "clone-max", "1"),
            "clone-max --parameter-value 3",
        ),
        (
            |cib, status| {
                add_instance(status, "pbx-b");
                cib.remove(&|e| e.tag == "op" && e.get("role") == "Unpromoted");
            },
            "Order: repl has no monitor for the role Unpromoted",
        ),
        (
            |cib, status| {
                set_on_clone(cib, "promotable", "false");
                status.remove(&|e| e.get("role") == "Promoted");
            },
            "Order: ms_repl has promotable=false",
        ),
    ];
    for (change, wanted) in cases {
        let view = recorded("abc", |cib, status| {
            forget_probes(cib);
            change(cib, status);
        });
        repl_testing::assert_contains(&first_obstacle(&view), &[wanted]);
    }
    let misplaced = recorded("ab", |cib, status| {
        forget_probes(cib);
        set_on_clone(cib, "clone-max", "2");
        add_instance(status, "pbx-c");
    });
    repl_testing::assert_contains(
        &first_obstacle(&misplaced),
        &[
            "its instance runs on pbx-c",
            r#"node="pbx-c" score="-INFINITY""#,
        ],
    );
}

#[test]
fn an_address_on_another_host_is_missing_and_gets_its_colocation() {
    let view = recorded("abc", |cib, status| {
        let address = cib::primitives(cib).find(|e| e.id() == "address").cloned();
        cib.remove(&|e| e.tag == "primitive" && e.id() == "address");
        cib.append("resources", &address.unwrap());
        cib.append(
            "constraints",
            &crate::build::order("address", "ms_repl", true),
        );
        status.change_all(&mut |e| {
            if e.id() == "address" {
                e.children[0].set("name", "pbx-b");
            }
        });
    });
    assert_eq!([&view.missing, &view.elsewhere], [&["address"]; 2]);
    assert!(!view.is_starting);
    repl_testing::assert_contains(
        &first_obstacle(&view),
        &["keeps address with the promoted ms_repl", "<rsc_colocation"],
    );
}

#[test]
fn the_resources_name_their_agents_units_and_programs() {
    let cib = Element::parse(include_str!("no-agents.cib.xml")).unwrap();
    let needs = crate::needs::of(&Graph::of(&cib, &|_| true).unwrap(), "/ocf".as_ref());
    let all = format!("{needs:?}");
    repl_testing::assert_contains(
        &all,
        &[
            "\"nbdfuse",
            "\"fuser\"",
            "\"asterisk.service",
            "/ocf/replicator/volume",
            "/IPaddr2",
            "MountPoint(\"/srv/pbx\")",
        ],
    );
    assert!(
        !all.contains("nbd-client") && !all.contains("reset"),
        "{all}"
    );
}
