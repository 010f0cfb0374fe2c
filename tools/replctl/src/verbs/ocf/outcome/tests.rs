use super::super::tests::status;
use super::*;

#[test]
fn the_score_follows_the_data() {
    let of = |role, quorum, disk, peer| score(&status(role, quorum, disk, peer, false));
    assert_eq!(of("Primary", true, "UpToDate", "Connecting"), Score::SERVES);
    assert_eq!(
        of("Primary", false, "UpToDate", "Connected"),
        Score::SERVES_NOBODY
    );
    assert_eq!(of("Secondary", true, "UpToDate", "Connected"), Score::BEST);
    assert_eq!(of("Secondary", true, "UpToDate", "Connecting"), Score::GOOD);
    for disk in [
        "Consistent",
        "Outdated",
        "Inconsistent",
        "Diskless",
        "DUnknown",
    ] {
        assert_eq!(
            of("Secondary", true, disk, "Connected"),
            Score::None,
            "{disk}"
        );
    }
    assert_eq!(of("Secondary", false, "UpToDate", "Connected"), Score::None);
    let fenced = status("Secondary", true, "UpToDate", "Connected", true);
    assert_eq!(score(&fenced), Score::None);
}

#[test]
fn every_state_has_its_code() {
    let of =
        |role, disk, started| judge(&status(role, true, disk, "Connected", false), started).code;
    assert_eq!(of("Primary", "UpToDate", true), Code::RunningPromoted);
    // A manual promotion must be reported to the cluster.
    assert_eq!(of("Primary", "UpToDate", false), Code::RunningPromoted);
    assert_eq!(of("Secondary", "UpToDate", true), Code::Success);
    assert_eq!(of("Secondary", "Outdated", true), Code::Success);
    assert_eq!(of("Secondary", "UpToDate", false), Code::NotRunning);
    assert_eq!(of("Witness", "Diskless", true), Code::Success);
    assert_eq!(of("Primary", "Failed", true), Code::FailedPromoted);
    assert_eq!(of("Secondary", "Failed", true), Code::Generic);
    assert_eq!(of("Secondary", "Failed", false), Code::NotRunning);
}

/// Pacemaker never saw a host as down if only its link failed, so it would leave the host fenced.
#[test]
fn who_was_fenced_and_follows_says_so() {
    let of = |role, started, fenced| {
        judge(
            &status(role, true, "UpToDate", "Connected", fenced),
            started,
        )
        .text()
    };
    assert_eq!(of("Secondary", true, true), "score none\nfenced yes\n");
    assert_eq!(of("Secondary", true, false), "score 10000\n");
    assert_eq!(of("Secondary", false, true), "score none\n");
    // A fenced Primary has not stepped down yet, so it must not ask to be unfenced.
    assert_eq!(of("Primary", true, true), "score none\n");
}

#[test]
fn the_shell_gets_one_line_each() {
    let outcome = Outcome::because(Code::Generic, Score::BEST, "a\nb  c");
    assert_eq!(outcome.text(), "score 10000\nreason a b c\n");
    assert_eq!(
        Outcome::new(Code::Success, Score::None).text(),
        "score none\n"
    );
}

#[test]
fn a_finding_is_logged_and_changes_neither_the_exit_code_nor_the_score() {
    for role in ["Primary", "Secondary"] {
        let mut status = status(role, true, "UpToDate", "Connected", false);
        let healthy = with_health(judge(&status, true), &status);
        assert_eq!(healthy.warning, None);
        (status.health, status.health_reason) = (Health::Down, "a mount is dead".into());
        let faulty = with_health(judge(&status, true), &status);
        assert_eq!((faulty.code, faulty.score), (healthy.code, healthy.score));
        assert!(faulty.text().contains("is down: a mount is dead"));
    }
}

#[test]
fn every_volume_and_every_peer_counts() {
    let mut two_peers = repl_testing::example_status();
    two_peers.role = Role::Secondary;
    assert_eq!(score(&two_peers), Score::GOOD);
    for (state, code) in [
        (DiskState::Outdated, Code::Success),
        (DiskState::Failed, Code::Generic),
    ] {
        let mut status = two_peers.clone();
        repl_testing::add_volume(&mut status, state);
        let outcome = judge(&status, true);
        assert_eq!((outcome.code, outcome.score), (code, Score::None));
    }
}

#[test]
fn a_node_without_volumes_or_a_known_quorum_is_not_promoted() {
    let best = status("Secondary", true, "UpToDate", "Connected", false);
    assert_eq!(
        score(&Status {
            quorum: None,
            ..best.clone()
        }),
        Score::None
    );
    assert_eq!(
        score(&Status {
            volumes: Vec::new(),
            ..best
        }),
        Score::None
    );
}

#[test]
fn the_health_of_a_stopped_resource_is_not_logged() {
    let stopped = Outcome::new(Code::NotRunning, Score::None);
    assert_eq!(
        with_health(stopped.clone(), &repl_testing::example_status()),
        stopped
    );
}
