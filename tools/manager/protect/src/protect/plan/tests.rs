//! Tests the plans on facts that integration/real/protect/protect.sh records with `REFRESH=1`.

use std::path::PathBuf;

use super::*;
use crate::protect::facts::Milestone;

type Edit = fn(&mut Facts);

const PROTECT: Request = Request {
    reverts: false,
    recovers_calls: false,
    keep: None,
};
const REVERT: Request = Request {
    reverts: true,
    ..PROTECT
};
const RECOVER: Request = Request {
    recovers_calls: true,
    ..PROTECT
};

fn load(json: &str, edit: impl FnOnce(&mut Facts)) -> Facts {
    let mut facts = serde_json::from_str(json).unwrap();
    edit(&mut facts);
    facts
}

/// pbx-a, before any host is protected.
fn first(edit: impl FnOnce(&mut Facts)) -> Facts {
    load(include_str!("facts/first.json"), edit)
}

/// pbx-b, before it joins pbx-a.
fn joining(edit: impl FnOnce(&mut Facts)) -> Facts {
    load(include_str!("facts/joining.json"), edit)
}

/// pbx-a as the only protected host, with recordings outside the directories.
fn last(edit: impl FnOnce(&mut Facts)) -> Facts {
    load(include_str!("facts/last.json"), edit)
}

/// pbx-a, interrupted in a first `protect` that has written its section.
fn stopped(stage: Stage, edit: impl FnOnce(&mut Facts)) -> Facts {
    first(|f| {
        f.progress = Progress {
            stage,
            ..first_progress(f)
        };
        (f.has_section, f.has_published) = (true, true);
        edit(f);
    })
}

fn changes(plan: Result<Plan, Failure>) -> Vec<Change> {
    plan.unwrap()
        .steps
        .into_iter()
        .map(|step| step.change)
        .collect()
}

fn back(facts: &Facts) -> Vec<Change> {
    changes(Ok(way_back(facts, "again")))
}

fn begins_with(facts: &Facts, request: &Request) -> Progress {
    match changes(plan(facts, request))[0] {
        Change::Begin { progress, .. } => progress,
        ref other => panic!("{other:?}"),
    }
}

#[track_caller]
fn assert_refused(facts: &Facts, request: &Request, words: &str) {
    let why = plan(facts, request).unwrap_err().to_string();
    assert!(why.contains(words), "{why}");
}

#[test]
fn the_first_host_copies_before_it_stops_the_units() {
    let facts = first(|f| f.survey.probe_file = Some("/etc/asterisk/pjsip.conf".into()));
    let plan = plan(&facts, &PROTECT).unwrap();
    assert_eq!(
        plan.lines(),
        [
            "make pbx-a Primary",
            "format the volume data if it is blank, and mount it on /srv/pbx",
            "copy the directories that the volume lacks; the originals stay",
            "disable and stop notes.service",
            "copy the last changes, add the probe's endpoint to pjsip.conf, and unmount",
            "write [service] to /etc/replicator/pbx.toml, and reload repld",
            "enable replicator-failover@pbx, and wait for the service",
        ]
    );
    assert!(plan.summary.starts_with("Found on pbx-a"));
    assert!(plan.outcome.ends_with("replctl drill"));
}

/// `ChooseDirectories` refuses a copy that would fill the volume, or the thin pool of its store.
#[test]
fn the_room_for_a_copy_is_checked_before_it_begins_and_before_the_units_stop() {
    let steps = changes(plan(&first(|_| ()), &PROTECT));
    let place = |is: fn(&Change) -> bool| steps.iter().position(is).unwrap();
    let check = place(|change| matches!(change, Change::ChooseDirectories(_)));
    assert!(check < place(|change| matches!(change, Change::CopyLive)));
    assert!(check < place(|change| matches!(change, Change::RetireUnits(_))));
}

#[test]
fn each_plan_asks_for_its_own_risk() {
    for (facts, request, risk) in [
        (first(|_| ()), PROTECT, "the service restarts on pbx-a"),
        (joining(|_| ()), PROTECT, "pbx-b stops its own units"),
        (last(|_| ()), REVERT, "no longer replicated"),
        (
            last(|f| f.survey.summary = "key".into()),
            RECOVER,
            "FreeSWITCH restarts",
        ),
        (
            joining(|f| f.has_section = true),
            REVERT,
            "can no longer take over",
        ),
    ] {
        let plan = plan(&facts, &request).unwrap();
        assert!(
            plan.risks.len() == 1 && plan.risks[0].contains(risk),
            "{plan:?}"
        );
        assert!(!plan.summary.is_empty());
    }
    let recovering = last(|f| f.supervisor.recovers_calls = true);
    assert!(plan(&recovering, &RECOVER).unwrap().risks.is_empty());
}

#[test]
fn the_outcome_names_the_host_that_comes_next() {
    for (service, is_same, is_named) in [
        (Service::Down, true, false),
        (Service::Down, false, true),
        (Service::Unsupervised, true, true),
    ] {
        let facts =
            last(|f| (f.peers[0].service, f.peers[0].has_same_section) = (service, is_same));
        assert_eq!(
            plan(&facts, &PROTECT)
                .unwrap()
                .outcome
                .contains("Now on pbx-b"),
            is_named
        );
    }
    assert!(
        plan(&joining(|_| ()), &REVERT)
            .unwrap()
            .outcome
            .ends_with("Run this on pbx-a.")
    );
}

#[test]
fn work_that_is_unsafe_or_bound_to_fail_is_refused() {
    let both: [(Edit, &str); 6] = [
        (|f| f.progress.stage = Stage::Restoring, "--abandon"),
        (|f| f.unfinished = Some("busy".into()), "busy"),
        (|f| f.order = Some(Order::Stop), "service start"),
        (|f| f.order = Some(Order::Maintenance), "maintenance off"),
        (|f| f.survey.immutable.push("/etc".into()), "chattr"),
        (
            |f| f.survey.reload.loses_points = true,
            "destroys undo points",
        ),
    ];
    for (edit, words) in both {
        assert_refused(&first(edit), &PROTECT, words);
        assert_refused(&last(edit), &REVERT, words);
    }
    for (facts, words) in [
        (first(|f| f.progress.stage = Stage::Returned), "--revert"),
        (first(|f| f.silent.push("silent".into())), "silent"),
        (
            first(|f| f.peers[0].has_section = true),
            "declares a service",
        ),
        (
            first(|f| f.peers[0].service = Service::Starting),
            "is starting",
        ),
        (
            first(|f| f.peers[0].service = Service::Running),
            "would take over",
        ),
        (first(|f| f.peers[0].is_primary = true), "is Primary"),
        (
            joining(|f| f.survey.uncopied.push("/new".into())),
            "still has to be copied",
        ),
    ] {
        assert_refused(&facts, &PROTECT, words);
    }
    assert_refused(&last(|f| f.has_quorum = false), &REVERT, "quorum");
    assert_refused(
        &last(|f| f.peers[0].has_section = true),
        &REVERT,
        "on pbx-b first",
    );
}

#[test]
fn other_edits_are_shown_and_stop_the_change_of_one_key() {
    let edit: Edit = |f| f.survey.reload.edits.push("[notify]".into());
    let shows = |facts, request| {
        plan(&facts, &request)
            .unwrap()
            .warnings
            .into_iter()
            .map(|it| it.text)
            .collect::<String>()
            .contains("[notify]")
    };
    assert!(
        shows(first(edit), PROTECT) && shows(joining(edit), PROTECT) && shows(last(edit), REVERT)
    );
    assert!(!shows(last(edit), PROTECT));
    assert_refused(&last(edit), &RECOVER, "[notify]");
    assert_refused(
        &last(|f| f.survey.reload.changes_service = true),
        &RECOVER,
        "[service]",
    );
    let edited = first(|f| f.survey.reload.digest.clear());
    assert_ne!(
        changes(plan(&edited, &PROTECT)),
        changes(plan(&first(|_| ()), &PROTECT))
    );
}

#[test]
fn the_revert_of_a_mounted_disk_speaks_of_no_copy() {
    let words = |has_only_mounts| {
        let facts = last(|f| {
            (f.survey.has_only_mounts, f.survey.left_behind) = (has_only_mounts, Some(Vec::new()))
        });
        let plan = plan(&facts, &REVERT).unwrap();
        format!(
            "{:?} {} {:?} {}",
            plan.lines(),
            plan.summary,
            plan.risks,
            plan.outcome
        )
    };
    for word in ["copy", "directories", "as old", "no longer replicated"] {
        assert_eq!(
            [false, true].map(|is| words(is).contains(word)),
            [true, false],
            "{word}"
        );
    }
    assert!(words(true).contains("Its files stay on the volumes"));
}

#[test]
fn a_revert_names_the_files_that_stay_behind() {
    assert!(
        plan(&last(|_| ()), &REVERT).unwrap().warnings[0]
            .text
            .contains("/srv/pbx/recordings")
    );
    assert!(
        changes(plan(&last(|f| f.survey.left_behind = None), &REVERT))
            .contains(&Change::NameLeftBehind)
    );
    let text = |count| left_behind_text(&vec![PathBuf::from("/a"); count]);
    assert_eq!(text(0), None);
    assert!(!text(20).unwrap().contains("more") && text(23).unwrap().contains("and 3 more"));
}

fn standby(edit: Edit) -> Facts {
    joining(|f| {
        (f.progress.stage, f.supervisor.service) = (Stage::Protected, Service::Down);
        (
            f.has_section,
            f.survey.is_configured,
            f.supervisor.is_enabled,
        ) = (true, true, true);
        f.peers[0].service = Service::Down;
        edit(f);
    })
}

#[test]
fn a_standby_follows_a_stopped_service_and_joins_again_only_if_something_is_missing() {
    assert_eq!(
        changes(plan(&standby(|_| ()), &PROTECT)),
        [Change::ReloadSupervisor]
    );
    for facts in [
        standby(|f| f.progress.stage = Stage::Joining),
        standby(|f| (f.has_section, f.progress.stage) = (false, Stage::Idle)),
        standby(|f| f.survey.is_configured = false),
        standby(|f| f.supervisor.is_enabled = false),
        standby(|f| f.supervisor.service = Service::Unsupervised),
    ] {
        assert_eq!(begins_with(&facts, &PROTECT).stage, Stage::Joining);
    }
    for facts in [
        standby(|f| f.progress.stage = Stage::Idle),
        standby(|f| f.peers[0].stage = Stage::Idle),
        standby(|f| f.peers[0].is_primary = false),
        standby(|f| f.peers[0].has_same_section = false),
    ] {
        assert_refused(&facts, &PROTECT, "would take over");
    }
}

#[test]
fn only_a_supervisor_that_was_in_use_is_resumed_on_a_standby() {
    for (stage, was_supervised, resumes) in [
        (Stage::Leaving, true, true),
        (Stage::Leaving, false, false),
        (Stage::Protected, true, false),
    ] {
        let mut facts = standby(|_| ());
        (facts.progress.stage, facts.progress.was_supervised) = (stage, was_supervised);
        facts.progress = begins_with(&facts, &REVERT);
        assert_eq!(!back(&facts).is_empty(), resumes);
    }
}

#[test]
fn a_revert_takes_the_data_whenever_the_service_may_have_used_it() {
    for (facts, wanted) in [
        (stopped(Stage::Copying, |_| ()), Route::Return),
        (
            stopped(Stage::Copying, |f| f.has_section = false),
            Route::Abandon,
        ),
        (
            stopped(Stage::Copying, |f| f.has_published = false),
            Route::Abandon,
        ),
        (
            stopped(Stage::Copying, |f| {
                (f.has_published, f.progress.was_supervised) = (false, true)
            }),
            Route::Return,
        ),
        (stopped(Stage::Leaving, |_| ()), Route::Return),
        (
            stopped(Stage::Leaving, |f| f.has_section = false),
            Route::Leave,
        ),
        (
            stopped(Stage::Returned, |f| f.peers[0].service = Service::Running),
            Route::Leave,
        ),
    ] {
        assert_eq!(route(&facts, &REVERT).unwrap(), wanted);
    }
}

#[test]
fn a_repeated_run_keeps_the_state_from_before_the_first() {
    let in_use: Edit = |f| f.supervisor.is_in_use = true;
    for (facts, wanted) in [
        (stopped(Stage::Copying, |_| ()), (Stage::Copying, false)),
        (stopped(Stage::Copying, in_use), (Stage::Starting, false)),
        (stopped(Stage::Returning, |_| ()), (Stage::Starting, false)),
        (
            stopped(Stage::Returning, |f| f.progress.was_supervised = true),
            (Stage::Copying, true),
        ),
        (stopped(Stage::Idle, in_use), (Stage::Copying, true)),
        (stopped(Stage::Protected, |_| ()), (Stage::Copying, true)),
        (first(in_use), (Stage::Copying, false)),
    ] {
        let progress = begins_with(&facts, &PROTECT);
        assert_eq!((progress.stage, progress.was_supervised), wanted);
    }
    assert!(first_progress(&stopped(Stage::Copying, |f| f.peers[0].has_section = true)).is_shared);
    assert_eq!(
        begins_with(&last(|f| f.progress.stage = Stage::Starting), &RECOVER).stage,
        Stage::Protected
    );
}

#[test]
fn the_way_back_obeys_the_operator() {
    for order in [Order::Stop, Order::Maintenance].map(Some) {
        for stage in [
            Stage::Copying,
            Stage::Starting,
            Stage::Returning,
            Stage::Returned,
        ] {
            assert_eq!(back(&stopped(stage, |f| f.order = order)), []);
        }
        let facts = stopped(Stage::Starting, |f| {
            (f.order, f.progress.can_start) = (order, true)
        });
        assert_eq!(
            back(&facts),
            [Change::ResumeSupervisor {
                enables: true,
                releases: false
            }]
        );
    }
    assert_eq!(
        back(&stopped(Stage::Restoring, |f| f.progress.was_supervised = true)),
        []
    );
}

#[test]
fn the_way_back_starts_no_local_units_beside_another_host() {
    for (before, stage) in [
        (Stage::Copying, Stage::Copying),
        (Stage::Returned, Stage::Returning),
    ] {
        let mut facts = stopped(before, |f| f.peers[0].service = Service::Starting);
        let steps = [
            Change::Record(Progress {
                stage,
                was_supervised: true,
                ..facts.progress
            }),
            Change::ResumeSupervisor {
                enables: true,
                releases: true,
            },
        ];
        assert_eq!(back(&facts), steps);
        facts.has_section = false;
        assert_eq!(back(&facts), []);
    }
    let steps = back(&stopped(Stage::Copying, |f| f.peers[0].has_section = true));
    let at = |wanted| steps.iter().position(|change| *change == wanted).unwrap();
    assert!(at(Change::WithdrawAll) < at(Change::StartLocally));
}

#[test]
fn a_complete_copy_is_given_up_only_after_a_failed_start() {
    for facts in [
        stopped(Stage::Starting, |f| f.progress.can_start = true),
        stopped(Stage::Copying, |f| f.supervisor.serves_all = true),
        stopped(Stage::Starting, |f| f.has_quorum = false),
    ] {
        assert_eq!(back(&facts), [Change::StartService, Change::Finish]);
        assert!(way_back(&facts, "").outcome.contains("nevertheless"));
    }
    let plan = way_back(&stopped(Stage::Starting, |_| ()), "");
    assert!(plan.summary.contains("Returning") && plan.outcome.contains("as before"));
    let is_ready = |change: &Change| matches!(change, Change::Record(progress) if progress.can_start && progress.stage == Stage::Starting);
    assert!(
        changes(super::plan(&first(|_| ()), &PROTECT))
            .iter()
            .any(is_ready)
    );
}

#[test]
fn an_unused_copy_needs_no_quorum_for_the_way_back() {
    let restore = Change::RestoreUnits {
        removes_section: true,
    };
    assert_eq!(
        back(&stopped(Stage::Copying, |f| f.has_quorum = false))[0],
        restore
    );
    let early = stopped(Stage::Copying, |f| {
        (f.has_section, f.has_published) = (false, false)
    });
    assert_eq!(
        back(&early),
        [restore, Change::Unmount, Change::Demote, Change::Forget]
    );
    assert!(
        back(&stopped(Stage::Copying, |f| f.supervisor.is_in_use = true))
            .contains(&Change::CopyBack)
    );
}

#[test]
fn a_finished_copy_is_repeated_only_if_the_volume_may_be_newer() {
    for (has_section, is_shared) in [(true, true), (true, false), (false, true)] {
        let facts = stopped(Stage::Returned, |f| {
            (f.has_section, f.progress.is_shared) = (has_section, is_shared);
        });
        assert_eq!(
            back(&facts).contains(&Change::CopyBack),
            has_section && is_shared
        );
    }
}

#[test]
fn the_way_back_ends_once_the_operator_has_reversed_one_of_its_steps() {
    let cases: [(Stage, Milestone, Edit, bool); 7] = [
        (
            Stage::Returning,
            Milestone::None,
            |f| f.supervisor.is_in_use = true,
            false,
        ),
        (
            Stage::Returning,
            Milestone::Stopped,
            |f| f.supervisor.is_in_use = true,
            true,
        ),
        (Stage::Returning, Milestone::Stopped, |_| (), false),
        (
            Stage::Returned,
            Milestone::Back,
            |f| f.progress.adds_section = false,
            true,
        ),
        (
            Stage::Returned,
            Milestone::Back,
            |f| f.has_section = false,
            false,
        ),
        (Stage::Copying, Milestone::Back, |_| (), true),
        (
            Stage::Copying,
            Milestone::Back,
            |f| f.progress.adds_section = false,
            false,
        ),
    ];
    for (stage, milestone, edit, ends) in cases {
        let facts = Facts {
            milestone,
            ..stopped(stage, edit)
        };
        assert_eq!(back(&facts).is_empty(), ends, "{stage:?} {milestone:?}");
    }
}
