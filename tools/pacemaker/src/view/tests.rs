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
