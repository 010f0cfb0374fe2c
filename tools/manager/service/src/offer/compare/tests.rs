use std::net::SocketAddr;

use repl_cluster::manager::admin::offer::Standing;
use repl_testing::assert_contains;

use super::*;
use crate::offer::{Answers, findings, tcp, udp};

const DAY: u64 = 86_400;

fn at(port: u16) -> SocketAddr {
    ([192, 0, 2, 10], port).into()
}

fn trunk() -> Item {
    Item::Trunk("carrier".into())
}

fn module() -> Item {
    Item::Module("app_queue.so".into())
}

fn certificate(first_day: u64, days: u64) -> Certificate {
    Certificate {
        subject: "CN=pbx".into(),
        is_self_signed: false,
        begins_at: first_day * DAY,
        ends_at: (first_day + days) * DAY,
        read_at: 110 * DAY,
    }
}

/// Returns one item of each kind, with the words that name it.
fn kinds() -> [(Item, &'static str); 8] {
    [
        (
            Item::Port(tcp(at(5061))),
            "phones lack TCP port 192.0.2.10:5061",
        ),
        (Item::Reach(tcp(at(5061))), "firewall"),
        (Item::Audio(at(150)), "audio port 192.0.2.10:150"),
        (Item::Certificate(at(5061)), "certificate on TLS port"),
        (trunk(), "outage of the carrier"),
        (Item::Registration("out".into()), "trunk \"out\""),
        (Item::Phones, "all configured phones"),
        (module(), "app_queue.so"),
    ]
}

struct Bench {
    record: Record,
    run: Comparison,
    look: Look,
    now: Duration,
}

impl Bench {
    /// All kinds work on pbx-a.
    fn new() -> Self {
        let mut bench = Self {
            record: Record::default(),
            run: Comparison::new("pbx-a"),
            look: Look {
                addresses: vec![at(0).ip()],
                units: vec!["web".into()],
                certificates: [(Item::Certificate(at(5061)), certificate(100, 90))].into(),
                ..Look::default()
            },
            now: Duration::ZERO,
        };
        bench.answers().audio_ports = Some(100..=200);
        for (item, _) in kinds() {
            bench.set(&item, State::Works);
        }
        bench.lost_after(2);
        bench
    }

    fn answers(&mut self) -> &mut Answers {
        self.look.answers.get_or_insert_default()
    }

    fn set(&mut self, item: &Item, state: State) -> &mut Self {
        let states = match item.address() {
            Some(_) => &mut self.look.states,
            None => &mut self.answers().states,
        };
        states.insert(item.clone(), state);
        states.retain(|_, state| *state != State::Absent);
        self
    }

    fn start(&mut self, host: &str) -> &mut Self {
        self.run = Comparison::new(host);
        self
    }

    /// Looks every two seconds, and returns the number of losses.
    fn lost_after(&mut self, seconds: u64) -> usize {
        for _ in 0..seconds / 2 {
            self.now += Duration::from_secs(2);
            self.run.step(&mut self.record, &self.look, self.now);
        }
        self.record.losses(&self.run.host).count()
    }
}

#[test]
fn each_kind_is_named_after_a_start_elsewhere_until_it_works_again() {
    let site = repl_testing::Site::new("ab");
    for (item, words) in kinds() {
        let mut bench = Bench::new();
        assert_eq!(
            bench.start("pbx-b").set(&item, State::Fails).lost_after(28),
            0
        );
        assert!(!bench.run.is_settled());
        assert_eq!(Vec::from_iter(bench.record.undecided("pbx-b")), [&item]);
        assert_eq!(
            [bench.lost_after(50), bench.lost_after(600)],
            [1, 1],
            "{item}"
        );
        assert!(bench.run.is_settled());
        let found = findings::losses(&site.config, &bench.record, "pbx-b");
        assert_contains(&found[0].text, &[words, "worked on pbx-a"]);
        assert_eq!(
            bench.start("pbx-b").lost_after(30),
            1,
            "a restart hides no loss"
        );
        assert_eq!(bench.set(&item, State::Works).lost_after(2), 0);
    }
}

#[test]
fn a_failure_on_a_running_host_is_no_loss_there_or_after_the_next_move() {
    for (item, _) in kinds() {
        let mut bench = Bench::new();
        assert_eq!(bench.set(&item, State::Fails).lost_after(14), 0);
        assert_eq!(bench.start("pbx-b").lost_after(200), 0, "{item}");
    }
}

#[test]
fn the_last_seconds_of_a_crashed_server_do_not_empty_the_record() {
    let mut bench = Bench::new();
    bench.set(&trunk(), State::Absent).lost_after(8);
    assert_eq!(bench.start("pbx-b").lost_after(200), 1);
}

#[test]
fn twenty_moves_with_a_late_trunk_lose_nothing_and_keep_it_recorded() {
    let mut bench = Bench::new();
    for host in ["pbx-b", "pbx-a"].repeat(10) {
        assert_eq!(
            bench.start(host).set(&trunk(), State::Fails).lost_after(66),
            0
        );
        assert_eq!(bench.set(&trunk(), State::Works).lost_after(2), 0);
    }
    assert_eq!(
        bench
            .start("pbx-b")
            .set(&trunk(), State::Fails)
            .lost_after(80),
        1
    );
}

#[test]
fn a_trunk_is_awaited_until_the_server_has_had_time_to_test_it() {
    let (mut bench, due) = (Bench::new(), State::Due(Duration::from_secs(300)));
    assert_eq!(bench.start("pbx-b").set(&trunk(), due).lost_after(310), 0);
    assert_eq!(bench.lost_after(10), 1);
    bench.set(&Item::Trunk("new".into()), due).lost_after(310);
    assert!(!bench.run.is_settled());
    assert!(bench.lost_after(10) == 1 && bench.run.is_settled());
}

#[test]
fn an_untested_item_is_neither_lost_nor_confirmed_and_a_stall_is_no_test() {
    let mut bench = Bench::new();
    bench.look.answers = None;
    bench
        .look
        .states
        .retain(|item, _| matches!(item, Item::Port(_)));
    assert_eq!(bench.start("pbx-b").lost_after(600), 0);
    assert_eq!(bench.record.undecided("pbx-b").count(), 7);
    assert_eq!(findings::working(&bench.record, "pbx-b"), "1 open port");

    let mut bench = Bench::new();
    bench
        .start("pbx-b")
        .set(&trunk(), State::Fails)
        .lost_after(2);
    bench.now += Duration::from_secs(600);
    assert_eq!(bench.lost_after(2), 0);
}

#[test]
fn a_transient_port_confirms_an_entry_but_adds_none() {
    let (mut bench, call) = (Bench::new(), Item::Port(udp(at(4000))));
    bench.set(&call, State::Transient).lost_after(60);
    bench
        .set(&call, State::Absent)
        .set(&kinds()[0].0, State::Transient);
    assert_eq!(bench.start("pbx-b").lost_after(200), 0);
    assert_eq!(bench.record.entries.len(), 8);
}

#[test]
fn a_loss_ends_with_its_setting() {
    type Change = fn(&mut Bench);
    let port = Item::Port(tcp(at(5061)));
    let cases: [(Item, State, Change); 7] = [
        (trunk(), State::Absent, |b| b.answers().configured.clear()),
        (kinds()[5].0.clone(), State::Fails, |b| {
            _ = b.set(&kinds()[5].0, State::Absent)
        }),
        (module(), State::Absent, |b| {
            _ = b.set(&module(), State::Disabled)
        }),
        (port.clone(), State::Absent, |b| {
            _ = b.set(&module(), State::Disabled)
        }),
        (port.clone(), State::Absent, |b| b.look.units.clear()),
        (port, State::Absent, |b| b.look.addresses.clear()),
        (Item::Audio(at(150)), State::Fails, |b| {
            b.answers().audio_ports = Some(100..=120)
        }),
    ];
    for (item, state, change) in cases {
        let mut bench = Bench::new();
        bench.answers().configured.insert(trunk());
        bench.lost_after(2);
        assert_eq!(bench.start("pbx-b").set(&item, state).lost_after(200), 1);
        change(&mut bench);
        assert_eq!(bench.lost_after(50), 0, "{item}");
        assert_eq!(bench.record.undecided("pbx-b").count(), 0);
    }
}

#[test]
fn a_loss_follows_a_move_back_unless_both_firewalls_are_alike() {
    for (item, losses) in [(trunk(), 1), (Item::Audio(at(150)), 0)] {
        let mut bench = Bench::new();
        bench.start("pbx-b").set(&item, State::Fails).lost_after(80);
        assert_eq!(bench.start("pbx-a").lost_after(20), 0);
        assert_eq!(bench.lost_after(60), losses);
    }
}

#[test]
fn an_acceptance_holds_for_one_host_until_the_item_has_worked_there() {
    let mut bench = Bench::new();
    let visit = |bench: &mut Bench, host, state| {
        bench
            .start("pbx-a")
            .set(&trunk(), State::Works)
            .lost_after(2);
        bench.start(host).set(&trunk(), state).lost_after(80)
    };
    visit(&mut bench, "pbx-b", State::Fails);
    bench.record.accept("pbx-b");
    assert_eq!(bench.lost_after(200), 0);
    assert_eq!(visit(&mut bench, "pbx-b", State::Fails), 0);
    assert_eq!(visit(&mut bench, "pbx-c", State::Fails), 1);
    visit(&mut bench, "pbx-b", State::Works);
    assert_eq!(visit(&mut bench, "pbx-b", State::Fails), 1);
}

#[test]
fn only_the_same_certificate_or_a_successor_counts_as_returned() {
    for (first_day, subject, is_self_signed, losses) in [
        (100, "CN=pbx", false, 0),
        (105, "CN=pbx", false, 0),
        (111, "CN=new", false, 0),
        (40, "CN=pbx", false, 1),
        (105, "CN=other", false, 1),
        (111, "CN=pbx", true, 1),
    ] {
        let mut bench = Bench::new();
        let new = Certificate {
            subject: subject.into(),
            is_self_signed,
            ..certificate(first_day, 90)
        };
        bench
            .look
            .certificates
            .insert(Item::Certificate(at(5061)), new);
        assert_eq!(
            bench.start("pbx-b").lost_after(80),
            losses,
            "{first_day} {subject}"
        );
    }
}

#[test]
fn a_certificate_warns_after_a_missed_renewal_and_before_its_end() {
    let on_hour = |days, hour: u64| {
        let own = Certificate {
            read_at: hour * 3600,
            ..certificate(0, days)
        };
        findings::endings(
            &[5061, 443]
                .map(|port| (Item::Certificate(at(port)), own.clone()))
                .into(),
        )
    };
    // A timer that runs twice a day renews up to 12 hours late.
    for (days, renewal_day, warning_day) in [(6, 4, 5), (45, 30, 38), (90, 60, 76), (365, 335, 351)]
    {
        assert_eq!(on_hour(days, renewal_day * 24 + 12), []);
        assert_eq!(on_hour(days, warning_day * 24).len(), 1);
    }
    assert_contains(
        &on_hour(6, 145)[0].text,
        &["CN=pbx", "expired on 1970-01-07"],
    );
}

#[test]
fn the_record_of_a_later_version_keeps_its_known_items() {
    let mut record = Bench::new().record;
    let text = serde_json::to_string(&record).unwrap();
    record.entries.remove(&trunk());
    let read: Record = serde_json::from_str(&text.replace("trunk", "satellite")).unwrap();
    assert_eq!(read, record);
}

#[test]
fn a_standby_is_named_until_its_lost_item_has_worked_there() {
    let (mut bench, site) = (Bench::new(), repl_testing::Site::new("ab"));
    for (host, state, is_named) in [
        ("pbx-b", State::Fails, true),
        ("pbx-a", State::Works, true),
        // During an outage of the carrier, no host is better.
        ("pbx-a", State::Fails, false),
        ("pbx-a", State::Works, true),
        ("pbx-b", State::Works, false),
    ] {
        bench.start(host).set(&trunk(), state).lost_after(90);
        let found =
            |host, has_failed| findings::last_choice(&site.config, &bench.record, host, has_failed);
        assert_eq!(
            found("pbx-b", false).is_some_and(|own| own.text.contains("carrier")),
            is_named
        );
        assert!(found("pbx-a", false).is_none() && found("pbx-a", true).is_some());
    }
}

#[test]
fn a_standbys_loss_can_be_accepted_without_a_start_there() {
    let mut bench = Bench::new();
    for host in ["pbx-b", "pbx-c"] {
        bench.start(host).set(&trunk(), State::Fails).lost_after(80);
    }
    bench
        .start("pbx-a")
        .set(&trunk(), State::Works)
        .lost_after(2);
    bench.record.accept("pbx-b");
    assert_eq!(bench.record.standing("pbx-b", false), Standing::Clear);
    assert_eq!(bench.record.standing("pbx-c", false), Standing::Failed);
    assert_eq!(
        bench
            .start("pbx-b")
            .set(&trunk(), State::Fails)
            .lost_after(80),
        0
    );
}

#[test]
fn only_a_port_of_the_phones_is_decided_early_and_only_in_an_urgent_look() {
    for (port, is_urgent, is_early) in [
        (5061, true, true),
        (5061, false, false),
        (5060, true, false),
    ] {
        let mut bench = Bench::new();
        (bench.look.phone_ports, bench.look.is_urgent) = ([tcp(at(port))].into(), is_urgent);
        bench
            .start("pbx-b")
            .set(&kinds()[1].0, State::Fails)
            .set(&trunk(), State::Fails);
        assert_eq!(
            [bench.lost_after(6), bench.lost_after(2)],
            [0, usize::from(is_early)]
        );
        assert_eq!(bench.run.lacks_phone_port(&bench.record), is_early);
        bench.lost_after(80);
        let standing = bench.record.standing("pbx-b", false);
        assert_eq!(standing == Standing::LackedPhonePort, port == 5061);
        // The next run needs tests of its own.
        bench.start("pbx-b").lost_after(2);
        assert!(!bench.run.lacks_phone_port(&bench.record));
    }
}

#[test]
fn an_item_that_was_deleted_without_a_reload_is_no_loss_unless_it_has_another_source() {
    for (hosts, losses) in [(&["pbx-a"][..], 0), (&["pbx-a", "pbx-c"], 2)] {
        let mut bench = Bench::new();
        bench.answers().configured.insert(trunk());
        bench.answers().side.ports.insert(tcp(at(5061)));
        bench.lost_after(2);
        bench.answers().configured.clear();
        bench.answers().side.ports.clear();
        for host in hosts {
            bench.start(host).lost_after(60);
        }
        bench
            .set(&trunk(), State::Absent)
            .set(&kinds()[0].0, State::Absent);
        assert_eq!(bench.start("pbx-b").lost_after(200), losses);
    }
}

#[test]
fn an_item_that_was_deleted_while_it_failed_is_no_loss_although_it_has_worked_since() {
    let registration = Item::Registration("out".into());
    for seconds_before_deletion in [0, 2, 60] {
        let mut bench = Bench::new();
        bench.answers().configured.insert(trunk());
        bench.answers().side.registrations.insert("out".into(), 1);
        bench.lost_after(2);
        bench
            .start("pbx-a")
            .set(&trunk(), State::Fails)
            .set(&registration, State::Fails)
            .lost_after(seconds_before_deletion);
        bench.answers().configured.clear();
        bench.answers().side.registrations.clear();
        for state in [State::Fails, State::Works] {
            bench.set(&trunk(), state).set(&registration, state);
            bench.lost_after(4);
        }
        bench
            .set(&trunk(), State::Absent)
            .set(&registration, State::Absent);
        let losses = bench.start("pbx-b").lost_after(200);
        assert_eq!(losses, 0, "after {seconds_before_deletion} s");
    }
}

#[test]
fn an_item_that_returns_after_a_reload_without_its_setting_has_another_source() {
    let mut bench = Bench::new();
    bench.answers().configured.insert(trunk());
    bench.lost_after(2);
    bench.answers().configured.clear();
    for state in [State::Absent, State::Works] {
        bench.set(&trunk(), state).lost_after(4);
    }
    bench.set(&trunk(), State::Absent);
    assert_eq!(bench.start("pbx-b").lost_after(200), 1);
}
