//! What a reload changes, and what it has to leave alone.

use std::cell::Cell;

use repl_cluster::admin::Role;
use replicator::view::{ConnectionState, Membership};

use super::*;
use crate::control::testing::{Bench, peer};

#[derive(Default)]
struct Others {
    link: LinkState,
    round_trip: Option<Duration>,
    is_port_taken: bool,
    reloads: Cell<u32>,
}

impl Parts for Others {
    fn link(&self, _: usize) -> LinkState {
        self.link.clone()
    }

    fn round_trip(&self, _: usize) -> Option<Duration> {
        self.round_trip
    }

    fn move_listeners(&self, _: &Node, now: &Node) -> Result<(), ListenError> {
        match self.is_port_taken {
            true => Err(ListenError::Taken(now.admin_socket())),
            false => Ok(()),
        }
    }

    fn follow_config(&self, _: &Config) {
        self.reloads.update(|count| count + 1);
    }
}

#[test]
fn the_active_config_stays_unless_the_whole_reload_succeeds() {
    let bench = Bench::new(2);
    let (cx, trust) = (&*bench.cx, &Trust::new(&bench.cx, None));
    let mut changed = Config::clone(&cx.config());
    changed.policy.lease_ms = 4321;
    for (is_port_taken, reloads) in [(true, 0), (false, 1)] {
        let parts = &Others {
            is_port_taken,
            ..Others::default()
        };
        let reload = Reload { cx, trust, parts };
        let result = reload.apply_config(&cx.config(), changed.clone(), None);
        assert_eq!(
            (result.is_err(), parts.reloads.get()),
            (is_port_taken, reloads)
        );
        assert_eq!(cx.config().policy.lease_ms == 4321, !is_port_taken);
        let is_sent = matches!(bench.data.receiver.try_recv(), Ok(ToData::Config { .. }));
        assert_eq!(is_sent, !is_port_taken);
    }
}

/// Reloads `text`. Returns the outcome, and the commands that the core has got.
fn reload(
    bench: &Bench,
    trust: &Trust,
    parts: &Others,
    text: &str,
    dry_run: bool,
) -> (Result<String, AdminError>, Vec<AdminCommand>) {
    let (reload, mut sent) = (
        Reload {
            cx: &bench.cx,
            trust,
            parts,
        },
        Vec::new(),
    );
    let order = Order {
        dry_run,
        ..Order::default()
    };
    let core = |command| {
        sent.push(command);
        Ok(())
    };
    (
        bench
            .run_with(core, reload.adjust_to(text.as_bytes(), &order))
            .map(|lines| adjusted::text(&lines)),
        sent,
    )
}

#[test]
fn the_last_good_config_and_secret_outlive_a_refused_reload_and_a_dry_run() {
    let (bench, parts) = (Bench::new(2), Others::default());
    let trust = Trust::new(&bench.cx, Some(bench.identity()));
    let (old, new) = (trust.identity().unwrap(), bench.identity());
    let text = format!("{}[policy]\nlease_ms = 4321\n", bench.site.text);
    let is_applied = |text: &str, dry_run, is_ok| {
        assert_eq!(
            reload(&bench, &trust, &parts, text, dry_run).0.is_ok(),
            is_ok,
            "{text}"
        );
        let is_applied = *bench.cx.config() != bench.site.config;
        assert!(
            trust
                .identity()
                .unwrap()
                .equals(if is_applied { &new } else { &old })
        );
        is_applied
    };
    assert!(!is_applied(&text, true, true));
    for refused in [
        text.replace("lease_ms =", "lease ="),
        text.replace("\"pbx\"", "\"pbx2\""),
        text.replace("name = \"b\"", "name = \"b\"\nrole = \"witness\""),
        format!("{text}[tls]\nsecret = {:?}\n", bench.site.path("missing")),
    ] {
        assert!(!is_applied(&refused, false, false));
    }
    assert_eq!(parts.reloads.get(), 0);
    assert!(is_applied(&text, false, true));
}

#[test]
fn only_the_primary_grows_a_volume_and_nobody_shrinks_or_removes_one() {
    let (bench, parts) = (Bench::new(1), Others::default());
    let trust = Trust::new(&bench.cx, None);
    for (volume, kib, serving, dry_run, commands, words) in [
        ("db", 65_536, true, false, 0, "nothing has changed"),
        ("db", 65_532, true, false, 0, "--force"),
        ("db", 65_540, false, false, 0, "adjust on the Primary"),
        ("db", 65_540, true, true, 0, "would change: volume db"),
        ("db", 65_540, true, false, 1, "changed: volume db"),
        ("rec", 65_536, true, false, 1, "remove-volume db"),
    ] {
        bench.publish(|snapshot| snapshot.view.serving = serving);
        let text = bench.site.text.replace("64MiB", &format!("{kib}KiB"));
        let text = text.replace("\"db\"", &format!("{volume:?}"));
        let (outcome, sent) = reload(&bench, &trust, &parts, &text, dry_run);
        let outcome = outcome.unwrap();
        assert!(outcome.contains(words), "{outcome}");
        assert_eq!(sent.len(), commands, "{outcome}");
    }
}

#[test]
fn a_reload_does_not_cut_off_a_peer_in_clear_text() {
    let bench = Bench::new(2);
    let (trust, text) = (Trust::new(&bench.cx, None), &bench.site.text);
    let accepts = |link: LinkState, text: &str| {
        let parts = Others {
            link,
            ..Others::default()
        };
        reload(&bench, &trust, &parts, text, true).0.is_ok()
    };

    let link = |is_encrypted| LinkState {
        is_encrypted,
        ..LinkState::default()
    };
    assert!(accepts(link(Some(false)), text));
    bench.identity();
    assert!(accepts(link(Some(true)), text) && accepts(link(None), text));
    assert!(accepts(
        link(Some(false)),
        &format!("{text}[tls]\ninsecure = true\n")
    ));
    assert!(!accepts(link(Some(false)), text));
}

#[test]
fn a_removed_node_gets_a_warning_only_while_it_counts() {
    let (bench, parts) = (Bench::new(3), Others::default());
    let (trust, text) = (Trust::new(&bench.cx, None), &bench.site.text);
    let without_c = &text[..text.rfind("[[node]]").unwrap()];
    for (membership, warns) in [
        (Membership::Full, true),
        (Membership::Dropped, true),
        (Membership::Out, false),
    ] {
        let mut peers = [1, 2].map(|node| peer(node, Role::Secondary));
        peers[1].membership = membership;
        bench.publish(|snapshot| snapshot.view.peers = peers.into_iter().collect());
        let outcome = reload(&bench, &trust, &parts, without_c, true).0.unwrap();
        assert_eq!(outcome.contains("c still counts"), warns, "{outcome}");
    }
}

#[test]
fn only_a_volume_that_becomes_read_only_under_clients_gets_a_warning() {
    let (bench, parts) = (Bench::new(1), &Others::default());
    let (cx, trust) = (&*bench.cx, &Trust::new(&bench.cx, None));
    let (writable, read_only) = (
        &bench.site.config,
        &bench.site.edited("}]", ", read_only = true }]"),
    );
    for (active, next, clients, warnings) in [
        (writable, read_only, 1, 1),
        (writable, read_only, 0, 0),
        (read_only, read_only, 1, 0),
        (writable, writable, 1, 0),
    ] {
        bench.publish(|snapshot| snapshot.nbd_clients[0] = clients);
        let reload = Reload { cx, trust, parts };
        assert_eq!(
            reload
                .writable_client_warnings(active, next, &bench.site.volumes())
                .len(),
            warnings
        );
    }
}

#[test]
fn a_member_that_is_replaced_by_a_new_node_gets_no_warning() {
    let (bench, parts) = (Bench::new(2), Others::default());
    bench.publish(|snapshot| snapshot.view.peers.push(peer(1, Role::Secondary)));
    let text = bench.site.text.replace("name = \"b\"", "name = \"c\"");
    let outcome = reload(&bench, &Trust::new(&bench.cx, None), &parts, &text, true).0;
    assert_eq!(
        outcome.unwrap(),
        "would change: b is gone\nwould change: c is new\n"
    );
}

/// Returns a Primary `a` of three nodes, with these members connected, and the matching links.
fn primary_with(connected: &[u8]) -> (Bench, Others) {
    let bench = Bench::new(3);
    bench.publish(|snapshot| {
        let view = &mut snapshot.view;
        (view.role, view.primary) = (Role::Primary, Some(NodeId(0)));
        view.membership = Membership::Full;
        view.peers = [1, 2]
            .map(|node| peer(node, Role::Secondary))
            .into_iter()
            .collect();
        for peer in view
            .peers
            .iter_mut()
            .filter(|p| !connected.contains(&p.node.0))
        {
            peer.connection = ConnectionState::Connecting;
        }
    });
    let mut parts = Others::default();
    parts.link.is_up = !connected.is_empty();
    (bench, parts)
}

/// Returns whether a reload refuses `text` for its peers. The dry run must agree.
fn is_cut_off(bench: &Bench, parts: &Others, text: &str) -> bool {
    let trust = Trust::new(&bench.cx, None);
    let [dry, real] =
        [true, false].map(|dry_run| reload(bench, &trust, parts, text, dry_run).0.err());
    assert_eq!(dry, real);
    real.inspect(|error| assert_eq!(error.code, ExitCode::NoQuorum, "{error}"))
        .is_some()
}

#[test]
fn a_connected_node_may_leave_the_file_only_while_the_others_are_a_majority() {
    for (connected, is_refused) in [(&[1, 2][..], false), (&[2], true), (&[], false)] {
        let (bench, parts) = primary_with(connected);
        let text = &bench.site.text;
        let without_c = &text[..text.rfind("[[node]]").unwrap()];
        assert_eq!(
            is_cut_off(&bench, &parts, without_c),
            is_refused,
            "{connected:?}"
        );
    }
}

#[test]
fn a_secondary_keeps_its_primary_in_the_file() {
    let (bench, parts) = primary_with(&[1, 2]);
    bench.publish(|snapshot| {
        (snapshot.view.role, snapshot.view.primary) = (Role::Secondary, Some(NodeId(2)));
    });
    let text = &bench.site.text;
    assert!(is_cut_off(
        &bench,
        &parts,
        &text[..text.rfind("[[node]]").unwrap()]
    ));
}

#[test]
fn a_shorter_lease_must_allow_for_the_round_trip() {
    for (lease_ms, round_trip_ms, is_refused) in
        [(200, 101, true), (200, 100, false), (1100, 600, false)]
    {
        let (bench, mut parts) = primary_with(&[1, 2]);
        parts.round_trip = Some(Duration::from_millis(round_trip_ms));
        let text = format!("{}[policy]\nlease_ms = {lease_ms}\n", bench.site.text);
        assert_eq!(
            is_cut_off(&bench, &parts, &text),
            is_refused,
            "{round_trip_ms}"
        );
    }
}

#[test]
fn continue_alone_stays_while_the_writes_depend_on_it() {
    for (connected, is_exempt, is_refused) in [
        (&[][..], true, true),
        (&[1], true, false),
        (&[], false, false),
    ] {
        let (bench, parts) = primary_with(connected);
        bench.configure(|config| config.continues_alone = true);
        bench.publish(|snapshot| snapshot.diagnosis.last_host.is_exempt = is_exempt);
        assert_eq!(is_cut_off(&bench, &parts, &bench.site.text), is_refused);
    }
}
