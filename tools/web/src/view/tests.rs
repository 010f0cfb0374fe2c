//! Tests of the rendered HTML, including the escaping of user-supplied names.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use repl_cluster::admin::{DiskState, Replication, Role};
use repl_testing::{add_volume, assert_contains};

use super::*;
use crate::facts::{Action, Facts, Line, Service, State, Table, Weight};
use crate::tests::config;

const NASTY: [&str; 4] = [
    "<script>alert(1)</script>",
    "\"' onmouseover='x",
    "\u{202e}txet\u{2066}",
    "&amp;",
];

fn facts(text: &str) -> Facts {
    let service = Service {
        name: text.into(),
        state: State::Runs,
        detail: text.into(),
        seconds: Some(61),
        actions: vec![Action::Stop],
    };
    let line = Line::new("2026-01-31T02:00:00.000Z".into(), Weight::Bad, text.into());
    let table = Table {
        columns: vec![text.into()],
        rows: vec![vec![text.into()]],
        more: 0,
    };
    Facts {
        services: vec![service],
        phones: Some(Ok(table)),
        history: vec![line],
        ..Facts::default()
    }
}

/// Renders the full page with `text` in every user-supplied field.
fn shown(text: &str) -> String {
    let dir = tempfile::tempdir().unwrap();
    let mut config = config(dir.path(), 9784, "x", "anyone");
    config.web.as_mut().unwrap().phones = Some("phones".into());
    let board = Board::new(config, 0);
    let mut status = repl_testing::example_status();
    status.volumes[0].name = text.into();
    status.health_reason = text.into();
    status.peers[0].connection_reason = Some(text.into());
    let infos = [
        NodeInfo {
            disk: Some(Ok(Arc::new(status))),
            host: Some(Ok(Arc::new(facts(text)))),
            ..NodeInfo::default()
        },
        NodeInfo {
            disk: Some(Err(text.to_owned().into())),
            host: Some(Err(text.into())),
            ..NodeInfo::default()
        },
    ];
    page(&board, None, "", &parts(&board, &infos, None)).into_string()
}

#[test]
fn what_somebody_named_is_text() {
    let plain = shown("plain");
    let tags = |page: &str| page.matches('<').count();
    assert!(plain.matches("plain").count() > 8, "{plain}");
    for nasty in NASTY {
        let page = shown(nasty);
        assert_eq!(tags(&page), tags(&plain), "{page}");
        let escaped = nasty
            .replace('&', "&amp;")
            .replace('<', "&lt;")
            .replace('>', "&gt;")
            .replace('"', "&quot;");
        assert_eq!(
            page.matches(&escaped).count(),
            plain.matches("plain").count(),
            "{nasty}"
        );
        // Direction control characters in a name do not affect the text after it.
        assert_contains(&page, &[&format!("<bdi>{escaped}</bdi>")]);
    }
    let long = "x".repeat(100_000);
    assert_eq!(tags(&shown(&long)), tags(&plain));
}

#[test]
fn a_missing_phone_list_is_not_counted_as_zero() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = config(dir.path(), 9784, "x", "anyone");
    config.web.as_mut().unwrap().phones = Some("phones".into());
    let board = Board::new(config, 0);
    let host = |phones| {
        host(Facts {
            phones,
            ..Facts::default()
        })
    };
    let (none, one) = (host(Some(Ok(Table::default()))), host(facts("100").phones));
    let (failed, pending) = (host(Some(Err("no database".into()))), host(None));
    for (infos, count) in [
        ([&none, &none], ">0 registered"),
        ([&one, &none], ">1 registered"),
        ([&one, &failed], ">at least 1 registered"),
        ([&failed, &none], ">number unknown"),
        ([&pending, &none], ">number unknown"),
        ([&NodeInfo::default(), &none], ">number unknown"),
    ] {
        let shown = phones::part(&board, &infos.map(Clone::clone)).into_string();
        assert_contains(&shown, &[count]);
    }
}

#[test]
fn a_resync_has_a_bar_and_the_page_says_who_serves() {
    let dir = tempfile::tempdir().unwrap();
    let board = Board::new(config(dir.path(), 9784, "x", "anyone"), 0);
    let mut status = repl_testing::example_status();
    assert_eq!(status.role, Role::Primary);
    let peer = &mut status.peers[0];
    peer.replication = Replication::SyncSource;
    (
        peer.sync_percent,
        peer.sync_left_bytes,
        peer.sync_seconds_left,
    ) = (Some(25.0), Some(3 << 30), Some(3072));
    let info = reporting(status);
    let parts = parts(&board, &[info, NodeInfo::default()], None);
    let part = |id: &str| {
        let (_, markup) = parts.iter().find(|(name, _)| *name == id).unwrap();
        markup.clone().into_string()
    };
    assert!(
        part("verdict").contains("pbx-a</span> serves</bdi></h1>"),
        "{}",
        part("verdict")
    );
    let disk = part("disk");
    assert_contains(
        &disk,
        &["value=\"25.0\"", "3 GiB left</span>, 0:51:12 to go"],
    );
    assert!(part("nodes").contains("connecting"));
}

#[test]
fn a_split_brain_is_red_and_has_its_commands() {
    let dir = tempfile::tempdir().unwrap();
    let board = Board::new(config(dir.path(), 9784, "x", "anyone"), 0);
    let info = |node: &str, other: &str| {
        let mut status = repl_testing::example_status();
        (status.node, status.primary) = (node.into(), Some(node.into()));
        status.peers[0].name = other.into();
        status.peers[0].connection = repl_cluster::admin::Connection::StandAlone;
        reporting(status)
    };
    let infos = [info("a", "b"), info("b", "a")];
    let banner = verdict::part(&board, &infos, judge(&board, &infos).as_ref()).into_string();
    let expected = [
        "verdict bad",
        "<h1><bdi>Split brain<",
        "<pre><code>replctl demote",
    ];
    assert_contains(&banner, &expected);
}

/// Returns the text that a reader sees.
fn words(markup: Markup) -> String {
    let html = markup.into_string();
    let parts = html.split('<');
    parts
        .map(|part| part.split_once('>').map_or(part, |(_, text)| text))
        .collect()
}

fn three_nodes() -> Board {
    Board::new(repl_testing::Site::new("abc").config.clone(), 0)
}

fn reporting(status: Status) -> NodeInfo {
    NodeInfo {
        disk: Some(Ok(Arc::new(status))),
        ..NodeInfo::default()
    }
}

/// Returns the answer of a node whose status is the example with `change` applied.
fn answer(node: &str, role: Role, change: impl FnOnce(&mut Status)) -> NodeInfo {
    let mut status = repl_testing::example_status();
    (status.node, status.role) = (node.into(), role);
    change(&mut status);
    reporting(status)
}

fn host(facts: Facts) -> NodeInfo {
    NodeInfo {
        disk: None,
        host: Some(Ok(Arc::new(facts))),
        ..NodeInfo::default()
    }
}

/// Returns a host whose history has these lines: seconds before `now`, weight and text.
fn past(now: SystemTime, lines: &[(u64, Weight, &str)]) -> NodeInfo {
    let line = |&(seconds, weight, text): &(u64, Weight, &str)| {
        let time = repl_cluster::admin::timestamp(now - Duration::from_secs(seconds));
        Line::new(time, weight, text.into())
    };
    host(Facts {
        history: lines.iter().map(line).collect(),
        ..Facts::default()
    })
}

/// Returns the text of a part, without the contents of its closed menus.
fn visible(board: &Board, infos: &[NodeInfo], id: &str) -> String {
    let mut parts = parts(board, infos, None).into_iter();
    let html = parts.find(|part| part.0 == id).unwrap().1.into_string();
    let pieces = html.split("</details>");
    let open = pieces.map(|piece| piece.split("</summary>").next().unwrap());
    words(maud::PreEscaped(open.collect()))
}

/// Returns the answers of three connected Secondaries, each with `change` applied.
fn secondaries(change: impl Fn(&mut Status)) -> [NodeInfo; 3] {
    let names = ["pbx-a", "pbx-b", "pbx-c"];
    names.map(|node| {
        answer(node, Role::Secondary, |status| {
            (status.primary, status.health) = (None, repl_cluster::admin::Health::Ok);
            status.health_reason.clear();
            let connected = status.peers[0].clone();
            status.peers.fill(connected);
            let others = names.into_iter().filter(|other| *other != node);
            for (peer, other) in status.peers.iter_mut().zip(others) {
                peer.name = other.into();
            }
            change(status);
        })
    })
}

#[test]
fn a_new_cluster_does_not_look_broken() {
    let infos = secondaries(|status| {
        (status.epoch, status.health) = (0, repl_cluster::admin::Health::Degraded);
        status.volumes[0].disk_state = DiskState::Inconsistent;
        status.diagnosis = serde_json::from_str(r#"{"ailment":"never-promoted"}"#).unwrap();
    });
    let board = three_nodes();
    assert_contains(
        &visible(&board, &infos, "verdict"),
        &["New cluster", "Next step", "replctl promote"],
    );
    for (id, part) in parts(&board, &infos, None) {
        for alarm in ["bad\"", "warn\"", "down", "degraded", "Inconsistent"] {
            assert!(!part.0.contains(alarm), "{id}: {}", part.0);
        }
    }
}

#[test]
fn an_outage_is_stated_once_and_before_its_cause() {
    let text = visible(&three_nodes(), &secondaries(|_| ()), "verdict").to_lowercase();
    assert!(text.starts_with("nobody serves"), "{text}");
    assert_eq!(text.matches("no node is primary").count(), 1, "{text}");
}

#[test]
fn a_card_does_not_repeat_the_cause_of_the_banner() {
    let mut infos = vec![NodeInfo::default(); 3];
    infos[0] = answer("pbx-a", Role::Primary, |_| ());
    assert_contains(&visible(&three_nodes(), &infos, "verdict"), &["pbx-c"]);
    let cards = visible(&three_nodes(), &infos, "nodes");
    assert!(
        cards.contains("Details") && !cards.contains("reached"),
        "{cards}"
    );
}

#[test]
fn the_banner_names_a_service_that_runs_on_no_host() {
    use State::{Changes, Failed, Runs, Stopped, Unknown};
    let (dir, mut board) = (tempfile::tempdir().unwrap(), three_nodes());
    board.config.web = config(dir.path(), 9784, "x", "anyone").web;
    for (states, headline) in [
        ([Stopped, Stopped, Failed], "sip runs on no hoststopped"),
        (
            [Failed, Stopped, Unknown],
            "sip runs on no host that answers",
        ),
        ([Stopped, Runs, Stopped], "pbx-a serves"),
        ([Changes, Stopped, Stopped], "pbx-a serves"),
        ([Unknown, Stopped, Stopped], "pbx-a serves"),
    ] {
        let mut infos = states.map(|state| {
            let mut facts = facts("sip");
            facts.services[0].state = state;
            host(facts)
        });
        infos[0].disk = answer("pbx-a", Role::Primary, |_| ()).disk;
        let text = visible(&board, &infos, "verdict");
        assert!(text.starts_with(headline), "{text}");
    }
}

#[test]
fn the_history_has_headings_and_the_length_of_an_ended_problem() {
    let ended = |lasted_ms| {
        let mut facts = facts("lost");
        facts.history[0].lasted_ms = lasted_ms;
        host(facts)
    };
    for (ms, length) in [(7100, "7.1 s"), (120_000, "2 min"), (7_200_000, "2 h")] {
        let text = words(history::part(
            &three_nodes(),
            &[ended(None), ended(Some(ms))],
        ));
        assert_contains(
            &text,
            &["Reported by", &format!("pbx-a, pbx-blost lasted {length}")],
        );
    }
}

#[test]
fn the_primary_of_the_newest_epoch_serves() {
    let infos = [
        ("pbx-a", Role::Primary, 3),
        ("pbx-b", Role::Primary, 4),
        ("pbx-c", Role::Secondary, 5),
    ];
    let infos = infos.map(|(node, role, epoch)| answer(node, role, |s| s.epoch = epoch));
    assert_eq!(primary(&infos).unwrap().node, "pbx-b");
}

#[test]
fn a_card_names_its_volumes_only_if_their_states_differ() {
    for (state, text) in [
        (DiskState::UpToDate, "reachedUpToDate"),
        (DiskState::Failed, "db UpToDate rec Failed"),
    ] {
        let info = answer("pbx-a", Role::Primary, |s| add_volume(s, state));
        assert_contains(
            &words(nodes::part(&three_nodes(), &[info], &[], None)),
            &[text],
        );
    }
}

#[test]
fn no_card_advises_a_promotion_beside_the_verdict() {
    let infos = ["pbx-a", "pbx-b", "pbx-c"].map(|node| {
        answer(node, Role::Secondary, |status| {
            status.primary = None;
            status.notice = "another notice".into();
            status.diagnosis.get_or_insert_default().lacks_primary = true;
            *status = repl_cluster::admin::Status::merge(status.clone(), Vec::new());
        })
    });
    let parts = parts(&three_nodes(), &infos, None);
    let text = |id| words(parts.iter().find(|part| part.0 == id).unwrap().1.clone());
    assert_contains(&text("verdict"), &["[no-primary]"]);
    let cards = text("nodes");
    assert_contains(&cards, &["another notice"]);
    assert!(!cards.contains("replctl promote"), "{cards}");
}

#[test]
fn only_a_silent_node_that_the_primary_reaches_is_blamed_on_the_network() {
    for (silent, is_reached) in [(1, true), (2, false)] {
        let mut infos = vec![NodeInfo::default(); 3];
        infos[0] = answer("pbx-a", Role::Primary, |_| ());
        infos[silent].disk = Some(Err("late".to_owned().into()));
        let text = words(nodes::part(&three_nodes(), &infos, &[], None));
        assert_eq!(text.contains("Check the network"), is_reached, "{text}");
    }
}

#[test]
fn a_stopped_service_is_a_warning_only_on_the_primary() {
    let mut facts = facts("sip");
    facts.services[0].state = State::Stopped;
    for (role, class) in [(Role::Primary, "dot warn"), (Role::Secondary, "dot quiet")] {
        let mut info = answer("pbx-a", role, |_| ());
        info.host = host(facts.clone()).host;
        assert_contains(
            &nodes::part(&three_nodes(), &[info], &[], None).into_string(),
            &[class],
        );
    }
}

#[test]
fn the_age_of_a_state_is_rounded_down_to_its_unit() {
    for (seconds, age) in [
        (59, "less than a minute"),
        (60, "1 min"),
        (3599, "59 min"),
        (3600, "1 h"),
        (172_799, "47 h"),
        (172_800, "2 days"),
        (259_199, "2 days"),
    ] {
        let mut facts = facts("sip");
        facts.services[0].seconds = Some(seconds);
        let text = words(nodes::part(&three_nodes(), &[host(facts)], &[], None));
        assert!(text.ends_with(&format!(", for {age}")), "{text}");
    }
}

#[test]
fn each_volume_shows_its_own_devices_and_copies() {
    let mut infos = [
        answer("pbx-a", Role::Secondary, |s| {
            add_volume(s, DiskState::Outdated)
        }),
        answer("pbx-b", Role::Primary, |s| {
            add_volume(s, DiskState::UpToDate);
            s.volumes[1].nbd_clients = Some(2);
        }),
    ];
    let attached = vec![repl_volume::attach::Attached {
        volume: "rec".into(),
        device: "nbd7".into(),
        mounted: vec!["/x".into(), "/y".into()],
    }];
    infos[1].host = host(Facts {
        attached,
        ..Facts::default()
    })
    .host;
    assert_contains(
        &words(disk::part(&three_nodes(), &infos)),
        &[
            "1 client on pbx-bUpToDate on pbx-a, pbx-brec",
            "2 clients on pbx-b, mounted at /x and 1 moreUpToDate on pbx-bOutdated on pbx-a",
        ],
    );
}

#[test]
fn without_a_primary_the_volumes_come_from_a_data_node_and_have_no_clients() {
    let infos = [
        answer("pbx-a", Role::Witness, |s| s.volumes.clear()),
        answer("pbx-b", Role::Secondary, |_| ()),
    ];
    let text = words(disk::part(&three_nodes(), &infos));
    assert!(
        text.contains("db8 GiBno clients") && !text.contains('→'),
        "{text}"
    );
}

#[test]
fn a_link_is_green_only_when_established_and_behind_only_while_connected() {
    let link = |replication, behind_bytes| {
        let info = answer("pbx-a", Role::Primary, |s| {
            (s.peers[0].replication, s.peers[0].behind_bytes) = (replication, Some(behind_bytes));
            s.peers[1].behind_bytes = Some(7);
        });
        let html = disk::part(&three_nodes(), &[info]).into_string();
        (
            html.matches("dot good").count(),
            html.matches(" behind").count(),
        )
    };
    assert_eq!(link(Replication::Established, 0), (1, 0));
    assert_eq!(link(Replication::SyncSource, 1), (0, 1));
}

#[test]
fn a_verification_shows_the_progress_of_its_runner_and_damage_before_an_older_success() {
    let info = |node, percent: Option<f64>, left_blocks| {
        answer(node, Role::Secondary, |s| {
            let (by, left_bytes) = ("pbx-b".into(), percent.and(Some(1024)));
            s.verify.running = Some(repl_cluster::admin::VerifyRun {
                by,
                counts: None,
                left_bytes,
                percent,
            });
            s.verify.last = Some(repl_testing::verified(left_blocks));
            s.verify.last_clean = Some("2026-01-30T02:00:00.000Z".into());
        })
    };
    for (left_blocks, text) in [
        (0, "Last verified 2026-01-30 02:00:00 UTC"),
        (1, "left 1 damaged"),
    ] {
        let infos = [("pbx-a", None), ("pbx-b", Some(25.0)), ("pbx-c", None)];
        let infos = infos.map(|(node, percent)| info(node, percent, left_blocks));
        assert_contains(
            &words(disk::part(&three_nodes(), &infos)),
            &["25.0%, 1 KiB left", text],
        );
    }
}

#[test]
fn lines_are_merged_only_if_they_are_equal_close_and_of_different_nodes() {
    let now = SystemTime::now();
    let rows = |infos: &[NodeInfo]| {
        history::part(&three_nodes(), infos)
            .into_string()
            .matches("<time ")
            .count()
    };
    let line = |seconds, text| (seconds, Weight::Warn, text);
    for (other, count) in [(line(4, "x"), 1), (line(5, "x"), 2), (line(0, "y"), 2)] {
        assert_eq!(
            rows(&[past(now, &[line(0, "x")]), past(now, &[other])]),
            count,
            "{other:?}"
        );
    }
    assert_eq!(rows(&[past(now, &[line(0, "x"), line(1, "x")])]), 2);
}

#[test]
fn the_history_begins_with_the_newest_lines_and_folds_or_drops_the_oldest() {
    let texts = Vec::from_iter((0..301).map(|n| format!("#{n};")));
    let lines = Vec::from_iter(
        (0..)
            .zip(&texts)
            .map(|(n, text)| (n, Weight::Note, &**text)),
    );
    let text = words(history::part(
        &three_nodes(),
        &[past(SystemTime::now(), &lines)],
    ));
    assert_contains(&text, &["#7;Older events"]);
    assert!(text.ends_with("#299;"), "{text}");
}

#[test]
fn the_news_count_each_kind_and_cover_one_day() {
    let news = |lines: &[_]| {
        words(history::news(
            &three_nodes(),
            &[past(SystemTime::now(), lines)],
        ))
    };
    let lines = [
        (0, Weight::Good, "a"),
        (9, Weight::Note, "b"),
        (90_000, Weight::Bad, "c"),
        (20, Weight::Warn, "d"),
        (30, Weight::Move, "e"),
        (80_000, Weight::Bad, "f"),
    ];
    assert_eq!(news(&lines[..3]), "Last 24 hours: no faults");
    assert_eq!(
        news(&lines),
        "Last 24 hours: 1 fault, 1 warning, 1 promotion"
    );
}

#[test]
fn an_outage_hides_its_steps_but_no_problem_that_outlasts_it() {
    let now = SystemTime::now();
    let lines = [
        (0, Weight::Note, "after", None, None),
        (9, Weight::Good, "step", None, None),
        (10, Weight::Move, "moved", Some(6000), None),
        (11, Weight::Bad, "lasting", None, None),
        (12, Weight::Warn, "longer", None, Some(9000)),
        (14, Weight::Warn, "step", None, Some(4000)),
        (15, Weight::Move, "step", None, None),
        (17, Weight::Warn, "failed", Some(100), None),
        (30, Weight::Note, "before", None, None),
    ];
    let history = lines.map(|(seconds, weight, text, outage_ms, lasted_ms)| Line {
        time: repl_cluster::admin::timestamp(now - Duration::from_secs(seconds)),
        weight,
        text: text.into(),
        outage_ms,
        lasted_ms,
    });
    let infos = [host(Facts {
        history: history.into(),
        ..Facts::default()
    })];
    let html = history::part(&three_nodes(), &infos).into_string();
    let folded = html.split("details").nth(1).unwrap();
    assert_eq!(
        ["<li ", ">step<"].map(|text| folded.matches(text).count()),
        [3, 3],
        "{html}"
    );
    assert_eq!(
        words(history::news(&three_nodes(), &infos)),
        "Last 24 hours: 1 outage, 1 fault, 1 warning, 1 planned move"
    );
}

#[test]
fn omitted_phones_are_counted_and_servers_with_the_same_columns_share_a_table() {
    let dir = tempfile::tempdir().unwrap();
    let mut board = three_nodes();
    board.config.web = config(dir.path(), 9784, "x", "anyone").web;
    board.config.web.as_mut().unwrap().phones = Some("phones".into());
    let infos = [("user", 0), ("peer", 1), ("user", 0)].map(|(column, more)| {
        let table = Table {
            columns: vec![column.into()],
            rows: vec![vec!["100".into()]],
            more,
        };
        host(Facts {
            phones: Some(Ok(table)),
            ..Facts::default()
        })
    });
    assert_eq!(
        words(phones::part(&board, &infos)),
        "Phones 4 registeredpeerServer100pbx-buserServer100pbx-a100pbx-cand 1 more on pbx-b"
    );
}

#[test]
fn a_declared_service_is_listed_and_only_a_user_on_a_data_node_may_move_it() {
    let site = repl_testing::Site::new("abc");
    let text = std::fs::read_to_string(site.save_config())
        .unwrap()
        .replace("pbx-c", "pbx-w")
        + "role = 'witness'"
        + "\n[service]\naddress = '192.0.2.10/24'\nmount = { db = '/srv/<b>' }\n\
           units = ['asterisk']\nprobe = 'command:/bin/ask secret'\n";
    let config = repl_cluster::config::Config::parse(&site.config.file, &text).unwrap();
    let nodes = [
        ("pbx-a", Role::Primary),
        ("pbx-b", Role::Secondary),
        ("pbx-w", Role::Witness),
    ];
    let infos = nodes.map(|(node, role)| answer(node, role, |_| ()));
    let user = Some(Controls { token: "" });
    for (me, controls, buttons) in [(0, user, 1), (1, user, 1), (2, user, 0), (0, None, 0)] {
        let part = service::part(&Board::new(config.clone(), me), &infos, controls).into_string();
        let expected = [
            "192.0.2.10/24",
            "db at /srv/&lt;b&gt;",
            "asterisk",
            "/bin/ask<",
        ];
        assert_contains(&part, &expected);
        assert_eq!(part.matches("<button").count(), buttons, "{part}");
        assert_eq!(part.matches("value=\"pbx-b\"").count(), buttons, "{part}");
    }
}
