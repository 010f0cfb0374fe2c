use repl_cluster::admin::verdict::Unused;
use repl_cluster::admin::{Advice, Connection, Diagnosis, Finding, Severity};
use repl_testing::assert_contains;

use super::super::tests::config;
use super::*;

const NAMES: [&str; 3] = ["pbx-a", "pbx-b", "pbx-c"];

fn healthy(name: &str) -> Status {
    let role = |name| {
        if name == NAMES[0] {
            Role::Primary
        } else {
            Role::Secondary
        }
    };
    let mut status = repl_testing::example_status();
    (status.node, status.role) = (name.into(), role(name));
    (status.health, status.health_reason) = (Health::Ok, String::new());
    status.volumes[0].nbd_clients = Some((name == NAMES[0]).into());
    status.peers[1] = status.peers[0].clone();
    for (peer, other) in status
        .peers
        .iter_mut()
        .zip(NAMES.into_iter().filter(|n| *n != name))
    {
        (peer.name, peer.role) = (other.into(), role(other));
    }
    let mut report = status;
    report.diagnosis = Some(Diagnosis::default());
    report
}

/// Returns the screen of pbx-b.
fn screen_as(unused: Option<Unused>, change: impl FnOnce(&mut [Status; 3])) -> String {
    let (config, mut reports) = (config(), NAMES.map(healthy));
    change(&mut reports);
    let verdict = Judgement::new(&config, &reports.each_ref().map(|r| Some(Ok(r))));
    if let Some(why) = unused {
        return super::super::unused(
            &config,
            &config.nodes[1],
            Some("repld@pbx"),
            &verdict,
            why,
            false,
        );
    }
    let answers = reports.each_ref().map(|r| Asked {
        node: &r.node,
        said: Ok(r),
    });
    brief(&config, &config.nodes[1], &verdict, &answers, false)
}

fn screen(change: impl FnOnce(&mut [Status; 3])) -> String {
    screen_as(None, change)
}

#[test]
fn a_healthy_disk_has_the_verdict_the_hosts_and_the_space() {
    let expected = "\
pbx is ok: pbx-a serves; the disk survives the loss of any one node; failover needs replctl promote or Pacemaker

  pbx-a: Primary, UpToDate
  pbx-b: Secondary, UpToDate (this host)
  pbx-c: Secondary, UpToDate
  volume db: 8 GiB; clients: 1 on pbx-a
";
    assert_eq!(screen(|_| ()), expected);
}

#[test]
fn the_first_line_names_the_first_fault_that_has_a_step() {
    let text = screen(|reports| {
        let fault = |text| Finding::new(Code::BackupFailed, Severity::Degraded, text, "");
        let step = Advice::run("pbx-a", "repeat it", "replctl backup");
        reports[0].findings = vec![
            fault("an effect"),
            fault("it has failed").with_advice([step]),
        ];
    });
    let lines = Vec::from_iter(text.lines());
    assert_eq!(lines[0], "pbx is degraded: it has failed [backup-failed]");
    assert!(lines[3].starts_with("pbx-a serves"), "{text}");
    assert_eq!(
        [lines[1], lines[2], lines[4], lines[5]],
        [
            "  on pbx-a: repeat it",
            "    replctl backup",
            "",
            "an effect [backup-failed]"
        ]
    );
}

#[test]
fn a_table_replaces_its_line_when_something_in_it_is_wrong() {
    for (used_bytes, is_table) in [(79, false), (80, true)] {
        let used = FileSystem {
            volume: "db".into(),
            used_bytes,
            available_bytes: 100 - used_bytes,
            ..FileSystem::default()
        };
        let text = screen(|reports| reports[0].file_systems = Some(vec![used]));
        assert_eq!(
            ["INODES", "volume db"].map(|part| text.contains(part)),
            [is_table, !is_table],
            "{text}"
        );
    }
    for text in [
        screen(|reports| reports[2].volumes[0].disk_state = DiskState::Outdated),
        screen(|reports| reports[2].peers[1].connection = Connection::Connecting),
    ] {
        assert!(
            text.contains("NOT CONNECTED TO") && !text.contains("(this host)"),
            "{text}"
        );
    }
}

#[test]
fn an_ok_cluster_still_shows_the_warnings_of_its_nodes() {
    let text = screen(|reports| {
        reports[0].memory_locked = Some(false);
        reports[2].notice = "a certificate ends".into();
    });
    assert_contains(
        &text,
        &[
            "pbx is ok",
            "pbx-a: MEMORY NOT LOCKED",
            "pbx-c: a certificate ends",
        ],
    );
}

#[test]
fn an_unused_disk_has_steps_for_this_host() {
    for why in [Unused::New, Unused::Reverted] {
        let text = screen_as(Some(why), |reports| {
            for status in reports {
                (status.role, status.primary) = (Role::Secondary, None);
                status.peers[0].role = Role::Secondary;
            }
        });
        assert_contains(
            &text,
            &[
                "pbx is not in use",
                "on pbx-b",
                "replctl protect",
                "replctl promote",
            ],
        );
        assert!(!text.contains("on pbx-a"), "{text}");
        assert_eq!(text.contains("systemctl disable"), why == Unused::Reverted);
    }
}
