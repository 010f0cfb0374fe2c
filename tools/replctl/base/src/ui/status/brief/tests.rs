use repl_cluster::admin::verdict::Unused;
use repl_cluster::admin::{Advice, Connection, Diagnosis, Problem};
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
fn the_outlook_excepts_what_a_failover_would_lack() {
    let lost = Problem::warning(Code::NotReplicated, "a file is local").sparing();
    let text = screen(|reports| reports[0].findings = vec![lost.on("pbx-a").fix("move it")]);
    let head = text.lines().next().unwrap();
    assert!(head.ends_with(", apart from the fault below"), "{text}");
}

#[test]
fn the_effect_comes_first_and_then_the_first_fault_that_has_a_step() {
    let text = screen(|reports| {
        let fault = |text| Problem::warning(Code::BackupFailed, text);
        let step = Advice::run("pbx-a", "repeat it", "replctl backup");
        reports[0].findings = vec![fault("an effect"), fault("it has failed").with([step])];
    });
    let lines = Vec::from_iter(text.lines());
    assert!(
        lines[0].starts_with("pbx is degraded: pbx-a serves"),
        "{text}"
    );
    let fault = [
        "it has failed [backup-failed]",
        "  on pbx-a: repeat it",
        "    replctl backup",
    ];
    assert_eq!(lines[1..4], fault);
    assert!(!text.contains("an effect") && text.contains(MORE), "{text}");
}

#[test]
fn a_cause_that_the_first_line_has_is_not_repeated() {
    let text = screen(|reports| {
        for status in reports {
            (status.role, status.primary) = (Role::Secondary, None);
            status.peers[0].role = Role::Secondary;
        }
    });
    assert_eq!(text.matches("no node is Primary").count(), 1, "{text}");
    assert!(
        text.lines().nth(1).unwrap().starts_with("  on pbx-"),
        "{text}"
    );
}

#[test]
fn any_number_of_long_causes_fits_the_screen() {
    let text = screen(|reports| {
        for (report, codes) in reports.iter_mut().zip(Code::ALL[23..].chunks(12)) {
            let fault = |code: &Code| {
                Problem::warning(*code, code.name().repeat(40)).fix("act ".repeat(100))
            };
            report.findings = codes.iter().map(fault).collect();
        }
    });
    let height: usize = text
        .lines()
        .map(|line| line.len().div_ceil(COLUMNS).max(1))
        .sum();
    assert!(height <= LINES_MAX, "{text}");
    assert_contains(&text, &["on pbx-c: act", MORE]);
}

#[test]
fn a_step_that_loses_data_appears_only_if_no_harmless_one_can_work() {
    for (code, has_harmless, is_shown) in [
        (Code::BackupDamaged, true, false),
        (Code::BackupDamaged, false, true),
        (Code::StaleConfig, true, true),
    ] {
        let look = has_harmless.then(|| Advice::manual("pbx-a", "look"));
        let wipe = Advice::run("pbx-a", "give up", "wipe").losing("all");
        let fault = Problem::warning(code, "bad").with(look).with([wipe]);
        let text = screen(|reports| reports[0].findings = vec![fault]);
        assert_eq!(
            [text.contains("wipe"), text.contains(LAST_RESORT)],
            [is_shown, !is_shown],
            "{text}"
        );
    }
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
