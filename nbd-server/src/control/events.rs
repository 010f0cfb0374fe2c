//! Records the changes of the status in the event history.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, SystemTime};

use repl_cluster::admin::{Event, EventKind, Status, changes, repeats, timestamp};
use repl_cluster::host::ticks::tick;
use serde_json::Value;

use crate::control::common::{Context, resource_event};

/// How often to poll for changes that send no notification.
const TICK: Duration = Duration::from_secs(1);

/// Keys that change too often. An event that has only these keys is not recorded.
const VOLATILE_KEYS: [&str; 4] = [
    "health_reason",
    "notice",
    "connection_reason",
    "nbd_clients",
];

/// Records the changes of this node's status.
pub(super) async fn run(cx: Rc<Context>, report: impl Fn() -> Rc<Status>) {
    let mut changed = cx.changes.subscribe();
    let mut before: Option<Status> = None;
    loop {
        changed.mark_unchanged();
        let status = &*report();
        if !before
            .as_mut()
            .is_some_and(|before| repeats::is_repeated_by(before, status))
        {
            record(&cx, before.as_ref(), status);
            before = Some(status.clone());
        }
        tokio::select! {
            _ = changed.changed() => {}
            () = tick(TICK) => {}
        }
    }
}

fn record(cx: &Context, before: Option<&Status>, status: &Status) {
    let is_worth_recording = |event: &Event| {
        let is_volatile = |key: &String| VOLATILE_KEYS.contains(&key.as_str());
        event.kind != EventKind::Change || !event.changes.keys().all(is_volatile)
    };
    let events = changes(before, status, &timestamp(SystemTime::now()));
    events
        .into_iter()
        .filter(is_worth_recording)
        .for_each(|event| cx.history.keep(event));
    let found = before.map(|before| integrity_changes(before, status));
    if let Some(found) = found.filter(|f| !f.is_empty()) {
        cx.history.keep(resource_event(&status.resource, found));
    }
}

/// Returns the changed counts of bad, repaired and lost blocks, and the result of a verification
/// that has ended.
fn integrity_changes(before: &Status, after: &Status) -> BTreeMap<String, Value> {
    let (was, is) = (&before.integrity, &after.integrity);
    let counts = [
        ("bad_blocks", was.bad_blocks, is.bad_blocks),
        ("repaired_blocks", was.repaired_blocks, is.repaired_blocks),
        ("lost_blocks", was.lost_blocks, is.lost_blocks),
    ];
    let moved = counts.into_iter().filter(|(_, was, is)| was != is);
    let mut found: BTreeMap<String, Value> = moved
        .map(|(key, _, is)| (key.to_owned(), is.into()))
        .collect();
    let last = |status: &Status| status.verify.last.as_ref().map(|v| v.ended.clone());
    if let Some(verified) = &after.verify.last
        && last(before) != last(after)
    {
        let result = match (verified.clean, verified.finished) {
            (true, _) => "all copies are intact and identical",
            (false, true) => "problems remain, see replctl status",
            (false, false) => "it did not finish",
        };
        found.insert("verified".to_owned(), result.into());
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::RefCell;

    use crate::control::testing::{Bench, settle};
    use crate::fixtures::example;
    use repl_cluster::admin::{AdminError, ExitCode, VerifyCounts, VerifyResult};

    #[test]
    fn each_lasting_change_is_recorded_once() {
        let (bench, status) = (Bench::new(1), Rc::new(RefCell::new(example())));
        let changes: [fn(&mut Status); 6] = [
            |status| status.notice = "soon".into(),
            |status| status.volumes[0].nbd_clients = Some(7),
            |status| (status.epoch, status.health_reason) = (4, "why".into()),
            |_| (),
            |status| status.integrity.lost_blocks = Some(1),
            |_| (),
        ];
        let recorded = bench.run(async {
            let shown = Rc::clone(&status);
            crate::control::runtime::spawn(run(Rc::clone(&bench.cx), move || {
                Rc::new(shown.borrow().clone())
            }));
            settle().await;
            for change in changes {
                change(&mut status.borrow_mut());
                bench.cx.changes.announce();
                settle().await;
            }
            bench.recorded().await
        });
        assert_eq!(recorded, ["epoch health_reason", "lost_blocks"]);
    }

    #[test]
    fn only_a_refusal_that_repeats_the_previous_one_is_not_recorded() {
        let bench = Bench::new(1);
        let refused = |why| Err(AdminError::new(ExitCode::Failed, why));
        for (command, result) in [
            ("promote", refused("no")),
            ("promote", refused("no")),
            ("promote", refused("not yet")),
            ("demote", refused("not yet")),
            ("demote", Ok(())),
            ("demote", Ok(())),
        ] {
            bench.cx.history.record_command("anna", command, &result);
        }
        assert_eq!(bench.run(bench.recorded()).len(), 5);
    }

    #[test]
    fn a_verification_is_recorded_when_it_ends_even_with_the_same_result() {
        let after = |ended: &str, finished, clean| {
            let counts = VerifyCounts {
                repair: true,
                bytes: 0,
                wire_bytes: 0,
                bad_blocks: 0,
                differing_blocks: 0,
                left_blocks: 0,
                lost_blocks: 0,
            };
            let mut status = example();
            status.verify.last = Some(VerifyResult {
                lost: Vec::new(),
                ended: ended.into(),
                by: "a".into(),
                finished,
                clean,
                missed: Vec::new(),
                counts,
                findings: Vec::new(),
            });
            status
        };
        let before = after("Monday", true, true);
        assert!(integrity_changes(&before, &before).is_empty());
        for (finished, clean, words) in [
            (true, true, "intact"),
            (true, false, "problems remain"),
            (false, false, "did not finish"),
        ] {
            let found = integrity_changes(&before, &after("Friday", finished, clean));
            assert!(found["verified"].to_string().contains(words), "{found:?}");
        }
    }

    #[test]
    fn each_count_of_damaged_blocks_is_recorded_under_its_own_key() {
        let mut after = example();
        let found = &mut after.integrity;
        [found.bad_blocks, found.repaired_blocks, found.lost_blocks] = [3, 2, 1].map(Some);
        let expected = serde_json::json!({"bad_blocks": 3, "repaired_blocks": 2, "lost_blocks": 1});
        assert_eq!(
            serde_json::to_value(integrity_changes(&example(), &after)).unwrap(),
            expected
        );
    }
}
