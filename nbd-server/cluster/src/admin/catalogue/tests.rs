use std::path::Path;

use super::*;

const NODE: &str = "resource = \"r\"\njournal = { size = \"16MiB\" }\nvolume = [{ name = \"db\", size = \"8GiB\" }]\n\
        [[node]]\nname = \"a\"\naddress = \"127.0.0.1:7001\"\ndata_dir = \"/d\"\nrun_dir = \"/r\"\n";

#[test]
fn every_code_has_an_entry_and_every_entry_a_code() {
    let codes: Vec<_> = Code::ALL.iter().map(|code| code.name()).collect();
    let listed: Vec<_> = entries().map(|(code, _)| code).collect();
    assert_eq!(listed, codes);
    for (code, text) in entries() {
        assert!(
            text.contains("**Action:**"),
            "{code} does not say what to type"
        );
        assert!(
            text.contains("**Data:**"),
            "{code} omits the effect on the data"
        );
    }
}

#[test]
fn a_warning_in_bold_precedes_every_command_that_can_lose_data() {
    let dangerous = [
        "--force",
        "--wipe",
        "--seed",
        "invalidate",
        "confirm-stopped",
    ];
    for (code, entry) in entries() {
        let paragraphs: Vec<_> = entry.split("\n\n").collect();
        for (prose, commands) in paragraphs.iter().zip(&paragraphs[1..]) {
            if commands.starts_with("    ") && dangerous.iter().any(|d| commands.contains(d)) {
                let prose = prose.replace("**Action:**", "");
                assert!(prose.contains("**"), "{code}: no warning before {commands}");
            }
        }
    }
}

/// `status` can show these codes in a cluster whose data is intact.
#[test]
fn no_entry_for_a_running_node_advises_a_wipe() {
    let last = Code::ALL.iter().position(|code| *code == Code::Held);
    for code in &Code::ALL[..=last.expect("the last code of a running node")] {
        let entry = entries().find(|(name, _)| *name == code.name());
        let (name, text) = entry.expect("an entry");
        assert!(!text.contains("--wipe"), "{name}");
    }
}

#[test]
fn every_state_that_needs_an_operator_has_a_code() {
    let config = Config::parse("r.toml".as_ref(), NODE).expect("a config");
    let mut healthy = crate::fixtures::example();
    healthy.limits.journal.size = Some(16 << 20);
    assert_eq!(state_codes(&healthy, &config), []);
    type Change = fn(&mut Status);
    let changes: [(Code, Change); 11] = [
        (Code::NoQuorum, |s| s.quorum = Some(false)),
        (Code::DiskFailed, |s| {
            s.volumes[0].disk_state = DiskState::Failed
        }),
        (Code::WrongStore, |s| {
            s.volumes[0].disk_state = DiskState::Inconsistent;
            s.strange_stores = Some(true);
        }),
        (Code::Inconsistent, |s| {
            s.volumes[0].disk_state = DiskState::Inconsistent
        }),
        (Code::LostBlocks, |s| s.integrity.lost_blocks = Some(1)),
        (Code::Standalone, |s| {
            s.peers[0].connection = Connection::StandAlone
        }),
        (Code::Outdated, |s| {
            s.volumes[0].disk_state = DiskState::Outdated
        }),
        (Code::NoRoom, |s| s.resync_lacks_room = Some(true)),
        (Code::JournalFull, |s| {
            s.limits.journal.used = s.limits.journal.size
        }),
        (Code::Held, |s| s.suspended = Suspended::User),
        (Code::StaleConfig, |s| s.volumes[0].size *= 2),
    ];
    for (code, change) in changes {
        let mut status = healthy.clone();
        change(&mut status);
        assert_eq!(state_codes(&status, &config), [code]);
    }
    let mut failed = healthy;
    failed.volumes[0].disk_state = DiskState::Failed;
    failed.quorum = Some(false);
    let first = state_codes(&failed, &config).first().copied();
    assert_eq!(
        first,
        Some(Code::DiskFailed),
        "the cause comes before its effect"
    );
}

/// Collects each word that follows "replctl explain" in the Rust files below `dir`.
fn collect_references(dir: &Path, names: &mut Vec<String>) {
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            collect_references(&path, names);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let source = std::fs::read_to_string(&path).unwrap();
            let is_in_name = |c: &char| c.is_ascii_lowercase() || *c == '-';
            let rests = source.split("replctl explain ").skip(1);
            names.extend(rests.map(|rest| rest.chars().take_while(is_in_name).collect()));
        }
    }
}

/// The core cannot use [`Code`], so its messages spell the names out.
#[test]
fn every_code_that_a_message_refers_to_exists() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut names = Vec::new();
    for dir in [
        "replicator/src",
        "nbd-server/src",
        "nbd-server/cluster/src",
        "nbd-server/witness/src",
        "nbd-server/data-path/src",
    ] {
        collect_references(&root.join(dir), &mut names);
    }
    assert!(names.iter().any(|name| name == Code::HostsLost.name()));
    for name in names.iter().filter(|name| !name.is_empty()) {
        assert!(Code::named(name).is_some(), "{name} has no entry");
    }
}

#[test]
fn a_journal_is_full_from_seven_eighths_and_a_witness_has_no_stale_volumes() {
    let config = Config::parse("r.toml".as_ref(), NODE).unwrap();
    let mut status = crate::fixtures::example();
    status.volumes.clear();
    for (used, size, is_full) in [(699, 800, false), (700, 800, true), (0, 0, false)] {
        (status.limits.journal.used, status.limits.journal.size) = (Some(used), Some(size));
        assert_eq!(
            state_codes(&status, &config),
            Vec::from_iter(is_full.then_some(Code::JournalFull))
        );
    }
}

#[test]
fn each_code_of_a_report_is_listed_once_and_a_conflict_hides_the_other_states() {
    let config = Config::parse("r.toml".as_ref(), NODE).unwrap();
    let mut report = crate::fixtures::example();
    report.quorum = Some(false);
    let finding = |code| crate::admin::Problem::warning(code, "");
    report.findings = vec![finding(Code::DiskFull), finding(Code::DiskFull)];
    report.unlisted_nodes.push(crate::admin::UnlistedNode {
        name: "d".into(),
        votes: true,
        holds_data: true,
    });
    assert_eq!(
        report.codes(&config),
        [Code::NoQuorum, Code::DiskFull, Code::NotInConfig]
    );
    report
        .diagnosis
        .get_or_insert_default()
        .set_ailment(Ailment::Conflict);
    assert_eq!(
        report.codes(&config),
        [Code::Conflict, Code::DiskFull, Code::NotInConfig]
    );
}

#[test]
fn only_a_fault_that_leaves_the_service_usable_is_marked_so() {
    use crate::host::disk_probe::{Cause, Fault};
    let fault = |cause| Fault {
        path: "/d".into(),
        cause,
    };
    for (finding, code, spares_service) in [
        (
            faults::idle_disk("a", &fault(Cause::Hangs)),
            Code::DiskHangs,
            false,
        ),
        (
            faults::idle_disk("a", &fault(Cause::ReadOnly)),
            Code::DiskFailed,
            false,
        ),
        (
            faults::witness_disk("w", &fault(Cause::Hangs)),
            Code::WitnessDisk,
            false,
        ),
        (
            faults::reported_witness_disk("w", ""),
            Code::WitnessDisk,
            true,
        ),
        (faults::data_file_gone("a", ""), Code::FilesGone, false),
        (faults::lock_file_gone("r", "a", ""), Code::FilesGone, true),
        (
            faults::no_program("a", "[failover] command", ""),
            Code::NoProgram,
            false,
        ),
        (
            faults::no_program("a", "[fencing] handler", ""),
            Code::NoProgram,
            true,
        ),
    ] {
        assert_eq!(
            (Some(finding.code), finding.bounded().spares_service),
            (Some(code), spares_service)
        );
    }
}
