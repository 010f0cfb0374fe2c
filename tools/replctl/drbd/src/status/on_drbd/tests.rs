//! Walks through the procedures with three and five hosts, on the states that DRBD 9.3 shows.

use repl_testing::{Site, assert_contains};

use super::*;
use crate::tests::{resource_of, state_of};

struct Walk(Site, &'static str);

impl Walk {
    fn new(hosts: &'static str) -> Self {
        let mut site = Site::new(hosts);
        site.config.file = repl_cluster::config::DEFAULT_FILE.into();
        Self(site, hosts)
    }

    /// Returns the facts on a host whose DRBD has this state. An empty one means that it is down.
    fn on(&self, me: &'static str, step: Step, state: &str) -> Facts<'_> {
        let mut progress: Progress = serde_json::from_str(r#"{"resource": "r0"}"#).unwrap();
        progress.step = step;
        Facts {
            config: &self.0.config,
            me,
            progress,
            resource: Some(resource_of(self.1)),
            state: (!state.is_empty()).then(|| state_of(state)),
            switched: None,
            members: Vec::new(),
            has_served: false,
            witnesses: Vec::new(),
            joined: Vec::new(),
            is_discarding: false,
            boot_units: Default::default(),
            starters: Vec::new(),
        }
    }
}

/// Checks the words of the finding, and its steps as `HOST-LETTER: COMMAND`.
#[track_caller]
fn assert_shows(facts: &Facts<'_>, words: &[&str], steps: &[&str]) {
    let finding = facts.finding().unwrap();
    assert_contains(&finding.text, words);
    let show = |step: &Advice| {
        let command = step.command.as_deref().unwrap_or("-");
        format!(
            "{}: {}",
            &step.host[4..],
            command
                .replace("echo r0 | ", "")
                .replace("replctl drbd ", "")
        )
    };
    assert_eq!(Vec::from_iter(finding.advice.iter().map(show)), steps);
    assert_contains(&finding.remedy(), &[&finding.advice[0].host]);
}

#[test]
fn the_switch_is_offered_on_the_primary_and_only_with_all_hosts() {
    let five = Walk::new("abcde");
    let state = "Secondary:UpToDate a:Secondary:UpToDate c:Secondary:UpToDate d:Primary:UpToDate e:Secondary:UpToDate";
    assert_shows(
        &five.on("pbx-b", Step::Prepared, state),
        &["5 copies", "has not begun"],
        &["d: switch r0 --dry-run"],
    );
    let tie = Walk::new("abw");
    let facts = |w| {
        tie.on(
            "pbx-a",
            Step::Prepared,
            &format!("Primary:UpToDate b:Secondary:UpToDate w:{w}"),
        )
    };
    assert_shows(
        &facts("Secondary:Diskless"),
        &["2 copies"],
        &["a: switch r0 --dry-run"],
    );
    assert_shows(
        &facts("Connecting"),
        &["not connected to pbx-w", "2 copies"],
        &["w: drbdadm adjust r0"],
    );
}

#[test]
fn after_the_switch_a_host_is_told_to_stop_each_starter_of_its_old_copy() {
    for (hosts, me, other) in [
        ("abc", "pbx-b", 'c'),
        ("abcde", "pbx-e", 'c'),
        ("abw", "pbx-w", 'b'),
    ] {
        let walk = Walk::new(hosts);
        let mut facts = walk.on(me, Step::Prepared, "Secondary:Outdated a:Connecting");
        let finish = facts.progress.advice(facts.config, "pbx-a", "", "finish");
        facts.switched = Some(
            facts
                .progress
                .report(Severity::Degraded, "switched", vec![finish]),
        );
        (facts.boot_units[0], facts.starters) = (
            vec!["drbd@r0.target".into()],
            vec![Problem::failure(
                repl_cluster::admin::Code::DrbdMove,
                "drbd-reactor",
            )],
        );
        let own = ["-", "drbdadm down r0", "systemctl disable drbd@r0.target"]
            .map(|step| format!("{}: {step}", &me[4..]));
        assert_shows(
            &facts,
            &["switched"],
            &[&own[0], &own[1], &own[2], "a: finish r0"],
        );
        (facts.state, facts.boot_units, facts.starters) = Default::default();
        assert_shows(&facts, &["switched"], &["a: finish r0"]);
        facts.state = Some(state_of(&format!(
            "Secondary:UpToDate a:Connecting {other}:Primary:UpToDate"
        )));
        assert_shows(
            &facts,
            &["both sides have writes", &format!("Primary on pbx-{other}")],
            &[&own[0]],
        );
    }
}

#[test]
fn after_the_way_back_each_absent_host_gets_its_step_and_each_copy_counts() {
    let walk = Walk::new("abcde");
    let on_a = |state: &str, joined: &[&str]| Facts {
        joined: Vec::from_iter(joined.iter().map(|name| format!("pbx-{name}"))),
        ..walk.on("pbx-a", Step::Back, &format!("Primary:UpToDate {state}"))
    };
    assert_shows(
        &on_a(
            "b:Connecting c:Connecting d:Connecting e:Connecting",
            &["b", "d"],
        ),
        &["one copy"],
        &[
            "c: drbdadm adjust r0",
            "e: drbdadm adjust r0",
            "b: discard r0",
            "d: discard r0",
        ],
    );
    let three = "b:Secondary:UpToDate c:Secondary:UpToDate";
    assert_shows(
        &on_a(
            &format!("{three} d:Connecting e:Secondary:Inconsistent"),
            &["d"],
        ),
        &["to pbx-d,", "3 copies"],
        &["d: discard r0"],
    );
    assert_shows(
        &on_a(
            &format!("{three} d:Secondary:UpToDate e:Secondary:Inconsistent"),
            &[],
        ),
        &["is copying", "4 copies"],
        &["a: drbdadm status r0"],
    );
}

#[test]
fn a_standby_of_the_returned_primary_keeps_drbd_although_another_host_has_joined() {
    let walk = Walk::new("abc");
    let mut facts = walk.on(
        "pbx-c",
        Step::Prepared,
        "Secondary:UpToDate a:Primary:UpToDate b:Connecting",
    );
    facts.joined = vec!["pbx-b".into()];
    facts.boot_units[1] = vec!["drbd.service".into()];
    assert_shows(
        &facts,
        &["2 copies"],
        &["c: systemctl enable drbd.service", "b: discard r0"],
    );
    facts.is_discarding = true;
    assert_shows(&facts, &["has discarded its copy"], &["c: discard r0"]);
}

#[test]
fn after_a_split_brain_the_steps_that_lose_writes_come_last() {
    let walk = Walk::new("abc");
    let facts = walk.on(
        "pbx-a",
        Step::Resyncing,
        "Primary:UpToDate b:StandAlone c:StandAlone",
    );
    assert_shows(
        &facts,
        &["one copy", "If a host is lost"],
        &[
            "a: drbdadm adjust r0",
            "b: drbdadm adjust r0",
            "c: drbdadm adjust r0",
            "a: switch-back r0",
            "b: discard r0 --discard-writes",
            "c: discard r0 --discard-writes",
        ],
    );
    assert!(
        facts.finding().unwrap().advice[4..]
            .iter()
            .all(|step| step.loses.is_some())
    );
}

#[test]
fn old_copies_without_a_primary_are_never_called_current() {
    for (hosts, state) in [
        ("abc", ""),
        (
            "abc",
            "Secondary:UpToDate a:Connecting c:Secondary:UpToDate",
        ),
        (
            "abcde",
            "Secondary:Outdated a:Connecting c:Secondary:Outdated d:Secondary:Outdated e:Connecting",
        ),
    ] {
        assert_shows(
            &Walk::new(hosts).on("pbx-b", Step::Prepared, state),
            &["may be old"],
            &["b: -"],
        );
    }
}

#[test]
fn a_copy_that_has_served_is_never_told_to_join_even_without_a_primary() {
    let walk = Walk::new("abc");
    for state in ["", "Secondary:UpToDate a:Connecting c:Secondary:UpToDate"] {
        let mut facts = walk.on("pbx-b", Step::Back, state);
        let join = facts.progress.advice(facts.config, "pbx-b", "", "join");
        facts.switched = Some(facts.progress.report(Severity::Degraded, "", vec![join]));
        (facts.members, facts.has_served) = (vec!["pbx-a".into()], true);
        let steps = ["b: -", "a: discard r0 --discard-writes"];
        assert_shows(&facts, &["both sides have writes"], &steps);
    }
}

#[test]
fn without_a_primary_no_host_is_offered_the_switch() {
    let walk = Walk::new("abc");
    let state = "Secondary:UpToDate a:Secondary:UpToDate c:Secondary:UpToDate";
    let facts = walk.on("pbx-b", Step::Prepared, state);
    assert_shows(&facts, &["no Primary", "cannot see"], &["b: -", "b: -"]);
}

#[test]
fn a_witness_is_stopped_after_the_way_back() {
    let mut walk = Walk::new("abw");
    walk.0.config.file = "/etc/replicator/pbx.toml".into();
    for (me, step, state) in [
        (
            "pbx-a",
            Step::Back,
            "Primary:UpToDate b:Secondary:UpToDate w:Secondary:Diskless",
        ),
        (
            "pbx-w",
            Step::Prepared,
            "Secondary:Diskless a:Primary:UpToDate b:Secondary:UpToDate",
        ),
    ] {
        let mut facts = walk.on(me, step, state);
        facts.witnesses = vec!["pbx-w".into()];
        let first = facts.finding().unwrap().advice.remove(0);
        assert_eq!(first.host, "pbx-w");
        assert_eq!(first.command.unwrap(), "systemctl disable --now repld@pbx");
    }
}

#[test]
fn with_three_disks_a_discard_comes_after_the_promotion() {
    let walk = Walk::new("abc");
    let mut facts = walk.on(
        "pbx-a",
        Step::Back,
        "Secondary:UpToDate b:Connecting c:Connecting",
    );
    facts.joined = vec!["pbx-b".into()];
    assert_shows(
        &facts,
        &[],
        &["c: drbdadm adjust r0", "a: -", "b: discard r0"],
    );
}
