//! Tests of the rendered HTML, including the escaping of user-supplied names.

use std::sync::Arc;

use nbd_server::admin::{Replication, Role};

use super::*;
use crate::web::facts::{Action, Facts, Line, Service, State, Table, Weight};
use crate::web::tests::config;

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
    let line = Line {
        time: "2026-01-31T02:00:00.000Z".into(),
        weight: Weight::Bad,
        text: text.into(),
    };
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
    let mut status = crate::status::example();
    status.volumes[0].name = text.into();
    status.health_reason = text.into();
    status.peers[0].connection_reason = Some(text.into());
    let infos = [
        NodeInfo {
            disk: Some(Ok(Arc::new(status.into()))),
            host: Some(Ok(Arc::new(facts(text)))),
        },
        NodeInfo {
            disk: Some(Err(text.to_owned().into())),
            host: Some(Err(text.into())),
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
        assert!(page.contains(&format!("<bdi>{escaped}</bdi>")), "{page}");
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
    let host = |phones| NodeInfo {
        disk: None,
        host: Some(Ok(Arc::new(Facts {
            phones,
            ..Facts::default()
        }))),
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
        assert!(shown.contains(count), "{shown}");
    }
}

#[test]
fn a_resync_has_a_bar_and_the_page_says_who_serves() {
    let dir = tempfile::tempdir().unwrap();
    let board = Board::new(config(dir.path(), 9784, "x", "anyone"), 0);
    let mut status = crate::status::example();
    assert_eq!(status.role, Role::Primary);
    let peer = &mut status.peers[0];
    peer.replication = Replication::SyncSource;
    (
        peer.sync_percent,
        peer.sync_left_bytes,
        peer.sync_seconds_left,
    ) = (Some(25.0), Some(3 << 30), Some(3072));
    let info = NodeInfo {
        disk: Some(Ok(Arc::new(status.into()))),
        host: None,
    };
    let parts = parts(&board, &[info, NodeInfo::default()], None);
    let part = |id: &str| {
        let (_, markup) = parts.iter().find(|(name, _)| *name == id).unwrap();
        markup.clone().into_string()
    };
    assert!(
        part("verdict").contains("<bdi>pbx-a</bdi> serves"),
        "{}",
        part("verdict")
    );
    let disk = part("disk");
    assert!(
        disk.contains("value=\"25.0\"") && disk.contains("3 GiB left, 0:51:12 to go"),
        "{disk}"
    );
    assert!(part("nodes").contains("connecting"));
}

#[test]
fn a_split_brain_is_red_and_has_its_commands() {
    let dir = tempfile::tempdir().unwrap();
    let board = Board::new(config(dir.path(), 9784, "x", "anyone"), 0);
    let info = |node: &str, other: &str| {
        let mut status = crate::status::example();
        (status.node, status.primary) = (node.into(), Some(node.into()));
        status.peers[0].name = other.into();
        status.peers[0].connection = nbd_server::admin::Connection::StandAlone;
        NodeInfo {
            disk: Some(Ok(Arc::new(status.into()))),
            host: None,
        }
    };
    let infos = [info("a", "b"), info("b", "a")];
    let banner = verdict::part(&board, &infos).into_string();
    for part in [
        "verdict bad",
        "<h1>Split brain</h1>",
        "<pre><code>replctl demote",
    ] {
        assert!(banner.contains(part), "{banner}");
    }
}
