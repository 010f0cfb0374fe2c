use UnitState::{Active, Changing, Failed, Restarting, Stopped};

use super::*;

/// A working service with the units `db`, `pbx` and `web`.
struct Site {
    health: Health,
    check: Check,
    context: Context<'static>,
}

impl Site {
    fn new() -> Self {
        let unit = |name: &str| Unit {
            name: name.to_owned(),
            state: Active,
            invocation: String::new(),
            is_essential: false,
        };
        let check = Check {
            units: Some(["db", "pbx", "web"].map(unit).into()),
            probe: Some(Probe::Passes),
            server: Some("pbx".to_owned()),
            ..Check::default()
        };
        let context = Context {
            has_better_host: true,
            ..Context::default()
        };
        let mut site = Self {
            health: Health::default(),
            check,
            context,
        };
        assert_eq!(site.next(1), "nothing");
        site
    }

    fn unit(&mut self, name: &str) -> &mut Unit {
        self.check
            .units
            .iter_mut()
            .flatten()
            .find(|unit| unit.name == name)
            .unwrap()
    }

    fn fall_silent(&mut self, sign: Option<Sign>) {
        self.check.probe = Some(Probe::Silent("no answer".to_owned(), sign));
    }

    /// Checks once a second, and describes the first verdict.
    fn next(&mut self, limit_s: u64) -> String {
        for second in 0..limit_s {
            self.check.at = self.check.at.after(Duration::from_secs(1));
            let words = match self
                .health
                .judge(&self.check, &self.context, self.check.at)
                .pop()
            {
                Some(Verdict::Revive(unit, _)) => format!("start {unit}"),
                Some(Verdict::Restart(units, _)) => format!("restart {}", units.join(" ")),
                Some(Verdict::Reload(units)) => format!("reload {}", units.join(" ")),
                Some(Verdict::Failed(_)) => "fail".to_owned(),
                Some(Verdict::Returned(outage)) => format!("report: {}", outage.cause),
                None => continue,
            };
            return format!("{words} after {second} s");
        }
        "nothing".to_owned()
    }
}

#[test]
fn silence_needs_a_second_sign_or_much_more_time_and_any_answer_is_life() {
    for (sign, seconds) in [
        (None, 119),
        (Some(Sign::Frozen), 15),
        (Some(Sign::Refuses), 10),
    ] {
        let mut site = Site::new();
        site.fall_silent(sign);
        assert_eq!(site.next(seconds), "nothing");
        site.check.probe = Some(Probe::Busy("503".to_owned()));
        assert_eq!(
            (site.next(2000).as_str(), site.health.trouble()),
            ("nothing", None)
        );
        site.fall_silent(sign);
        assert_eq!(site.next(999), format!("restart pbx after {seconds} s"));
    }
}

#[test]
fn a_unit_that_calls_do_not_need_is_retried_alone_and_hides_no_frozen_server() {
    let mut site = Site::new();
    site.unit("web").state = Failed;
    for pause_s in [0, 4, 9, 19, 39, 79, 159, 299, 299] {
        assert_eq!(site.next(999), format!("start web after {pause_s} s"));
        assert!(site.health.passes() && site.health.impairments()[0].text == "web has failed");
    }
    site.fall_silent(Some(Sign::Frozen));
    assert_eq!(site.next(999), "restart pbx after 15 s");
    site.check.probe = Some(Probe::Passes);
    (site.unit("web").state, site.unit("web").invocation) = (Active, "2".to_owned());
    assert_eq!(site.next(1), "report: web has failed after 0 s");
}

#[test]
fn an_operator_and_a_package_get_time_for_their_restart() {
    for (unit, state, upgrades, expected) in [
        ("db", Stopped, false, "start db after 120 s"),
        ("db", Stopped, true, "start db after 1800 s"),
        ("pbx", Stopped, false, "restart pbx after 20 s"),
        ("pbx", Stopped, true, "restart pbx after 1800 s"),
        ("pbx", Changing, false, "restart pbx after 120 s"),
        ("pbx", Failed, false, "restart pbx after 0 s"),
    ] {
        let mut site = Site::new();
        (site.unit(unit).state, site.check.upgrades) = (state, upgrades);
        site.fall_silent((unit == "pbx").then_some(Sign::Refuses));
        assert_eq!(site.next(2000), expected);
    }
}

#[test]
fn a_unit_that_a_package_has_left_stopped_is_started_at_once() {
    let mut site = Site::new();
    (site.unit("db").state, site.check.upgrades) = (Stopped, true);
    assert_eq!(site.next(3), "nothing");
    site.check.upgrades = false;
    assert_eq!(site.next(999), "start db after 0 s");
}

#[test]
fn units_that_have_started_without_an_earlier_one_are_reloaded_once() {
    let mut site = Site::new();
    (site.health, site.unit("db").state) = (Health::default(), Failed);
    assert_eq!(site.next(1), "start db after 0 s");
    site.unit("db").state = Active;
    assert_eq!(
        [site.next(1), site.next(999)],
        ["reload pbx web after 0 s", "nothing"]
    );
}

#[test]
fn nothing_is_restarted_for_a_missing_prerequisite() {
    let excuses: [fn(&mut Site); 3] = [
        |site| site.context.network_fault = Some("no carrier"),
        |site| site.context.is_excused = true,
        |site| site.check.io_waits = true,
    ];
    for excuse in excuses {
        let mut site = Site::new();
        site.fall_silent(Some(Sign::Refuses));
        excuse(&mut site);
        assert!(site.next(2000) == "nothing" && site.health.trouble().is_some());
        (site.context, site.check.io_waits) = Default::default();
        assert_eq!(site.next(99), "restart pbx after 10 s");
    }
}

#[test]
fn the_service_fails_if_a_restart_is_useless_or_soon_repeated_beside_a_better_host() {
    for (works_s, has_better_host, expected) in [
        (0, false, "fail"),
        (598, true, "fail"),
        (599, true, "restart db"),
        (1, false, "restart db"),
    ] {
        let mut site = Site::new();
        (site.unit("db").is_essential, site.unit("db").state) = (true, Failed);
        assert_eq!(site.next(1), "restart db after 0 s");
        (site.unit("db").state, site.context.has_better_host) = (Active, has_better_host);
        assert_eq!(site.next(works_s), "nothing");
        site.unit("db").state = Failed;
        assert_eq!(site.next(1), format!("{expected} after 0 s"));
    }
}

#[test]
fn a_slow_start_is_awaited_but_not_a_server_that_fails_to_start() {
    for (state, expected) in [
        (
            Active,
            &["restart db pbx web after 120 s", "fail after 120 s"][..],
        ),
        (
            Failed,
            &[
                "start pbx after 0 s",
                "start pbx after 4 s",
                "fail after 4 s",
            ],
        ),
    ] {
        let mut site = Site::new();
        (site.health, site.check.server, site.unit("pbx").state) = (Health::default(), None, state);
        site.fall_silent(Some(Sign::Refuses));
        assert_eq!(
            Vec::from_iter(expected.iter().map(|_| site.next(999))),
            expected
        );
    }
}

#[test]
fn a_server_that_fails_only_after_a_while_is_not_started_again_and_again() {
    let mut site = Site::new();
    (site.health, site.check.server) = (Health::default(), None);
    site.fall_silent(Some(Sign::Refuses));
    assert_eq!(site.next(30), "nothing");
    site.unit("pbx").state = Failed;
    let verdicts = site.health.judge(&site.check, &site.context, site.check.at);
    assert_eq!(verdicts, [Verdict::Failed("pbx did not start".to_owned())]);
}

#[test]
fn a_failed_device_needs_three_checks() {
    let mut site = Site::new();
    site.check.storage_fault = Some(String::new());
    assert_eq!(site.next(9), "fail after 2 s");
}

#[test]
fn a_check_from_before_a_restart_is_ignored() {
    let mut site = Site::new();
    (site.unit("db").is_essential, site.unit("db").state) = (true, Failed);
    let old = site.check.clone();
    assert_eq!(site.next(1), "restart db after 0 s");
    assert_eq!(site.health.judge(&old, &site.context, site.check.at), []);
}

#[test]
fn a_pause_of_the_host_counts_as_3_s_of_silence_and_the_status_shows_4_s() {
    let mut site = Site::new();
    site.fall_silent(None);
    site.check.at = site.check.at.after(Duration::from_secs(999));
    for trouble in [None, Some("no answer")] {
        assert_eq!(
            (site.next(1).as_str(), site.health.trouble()),
            ("nothing", trouble)
        );
    }
    assert_eq!(site.next(999), "restart pbx after 115 s");
}

#[test]
fn a_short_silence_shows_only_during_a_start_or_from_the_second_excused_check() {
    for (starts, is_excused, shown) in [
        (false, false, [false, false]),
        (false, true, [false, true]),
        (true, false, [true, true]),
    ] {
        let mut site = Site::new();
        if starts {
            site.health = Health::default();
        }
        site.context.is_excused = is_excused;
        site.fall_silent(None);
        for is_shown in shown {
            site.next(1);
            assert_eq!(site.health.trouble() == Some("no answer"), is_shown);
        }
    }
}

#[test]
fn a_busy_server_has_not_come_up_yet() {
    let mut site = Site::new();
    (site.health, site.check.probe) = (Health::default(), Some(Probe::Busy("503".to_owned())));
    assert_eq!(
        (site.next(200).as_str(), site.health.trouble()),
        ("nothing", Some("503"))
    );
}

#[test]
fn each_sign_has_its_own_time_and_waiting_writes_excuse_no_frozen_server() {
    let mut site = Site::new();
    site.fall_silent(Some(Sign::Refuses));
    assert_eq!(site.next(9), "nothing");
    site.fall_silent(Some(Sign::Frozen));
    site.check.io_waits = true;
    assert_eq!(site.next(99), "restart pbx after 15 s");
}

#[test]
fn only_a_unit_that_somebody_has_stopped_and_that_may_be_the_cause_excuses_silence() {
    for (state, sign, knows_server, expected) in [
        (Stopped, None, true, "nothing"),
        (Stopped, Some(Sign::Refuses), false, "nothing"),
        (Stopped, Some(Sign::Refuses), true, "restart pbx after 10 s"),
        (Changing, None, true, "restart pbx after 119 s"),
    ] {
        let mut site = Site::new();
        (site.unit("db").state, site.check.upgrades) = (state, true);
        site.check.server.take_if(|_| !knows_server);
        site.fall_silent(sign);
        assert_eq!(site.next(200), expected);
    }
}

#[test]
fn a_unit_that_stays_stopped_after_a_start_excuses_no_more_silence() {
    let mut site = Site::new();
    site.unit("db").state = Stopped;
    assert_eq!(site.next(999), "start db after 120 s");
    site.check.upgrades = true;
    site.fall_silent(None);
    assert_eq!(site.next(999), "restart pbx after 119 s");
}

#[test]
fn a_server_that_somebody_has_restarted_gets_the_time_of_a_start_if_it_had_its_address() {
    for (unit, network_fault, seconds) in [
        ("pbx", None, 118),
        ("web", None, 9),
        ("pbx", Some("no address"), 10),
    ] {
        let mut site = Site::new();
        (site.unit(unit).invocation, site.context.network_fault) = ("2".to_owned(), network_fault);
        site.fall_silent(Some(Sign::Refuses));
        assert!(site.next(1).starts_with("report"));
        site.context.network_fault = None;
        assert_eq!(site.next(999), format!("restart pbx after {seconds} s"));
    }
}

#[test]
fn neither_a_restart_by_systemd_nor_a_missing_address_completes_a_start() {
    let mut site = Site::new();
    (site.health, site.context.network_fault) = (Health::default(), Some("no address"));
    for invocation in ["1", "2"] {
        site.unit("pbx").invocation = invocation.to_owned();
        site.next(1);
        assert!(!site.health.has_started());
    }
}

#[test]
fn a_restart_lasts_until_its_unit_runs_and_is_not_reported_as_that_of_an_operator() {
    let mut site = Site::new();
    site.fall_silent(Some(Sign::Frozen));
    assert_eq!(site.next(99), "restart pbx after 15 s");
    (site.unit("pbx").state, site.check.probe) = (Restarting, Some(Probe::Passes));
    assert!(site.next(200) == "nothing" && !site.health.passes());
    (site.unit("pbx").state, site.unit("pbx").invocation) = (Active, "2".to_owned());
    site.unit("web").state = Restarting;
    assert!(site.next(1) == "nothing" && site.health.passes());
    site.unit("pbx").invocation = "3".to_owned();
    assert!(site.next(1).contains("an operator restarted pbx"));
}

#[test]
fn a_failed_unit_only_impairs_the_service_while_the_probe_passes() {
    let mut site = Site::new();
    site.unit("pbx").state = Failed;
    site.fall_silent(None);
    assert_eq!(
        (site.next(1).as_str(), site.health.impairments().first()),
        ("restart pbx after 0 s", None)
    );
    site.check.probe = Some(Probe::Passes);
    assert_eq!(site.next(1), "start pbx after 0 s");
    assert!(site.health.passes() && !site.health.impairments().is_empty());
}

#[test]
fn any_unit_may_be_an_unknown_server_if_the_port_is_closed_or_no_unit_runs() {
    for (stopped, sign, expected) in [
        (&["web"][..], Some(Sign::Refuses), "start web after 20 s"),
        (&["web"], None, "start web after 120 s"),
        (&["db", "pbx", "web"], None, "restart db pbx web after 20 s"),
    ] {
        let mut site = Site::new();
        site.check.server = None;
        for name in stopped {
            site.unit(name).state = Stopped;
        }
        site.fall_silent(sign);
        assert_eq!(site.next(999), expected);
    }
}

#[test]
fn a_failed_unit_is_blamed_only_for_an_unknown_server_that_has_never_opened_its_port() {
    for (starts, knows_server, has_failed, silent_s, fails) in [
        (true, false, false, 10, true),
        (true, false, true, 119, false),
        (true, false, true, 120, true),
        (true, true, false, 10, false),
        (false, false, false, 10, false),
    ] {
        let mut site = Site::new();
        if starts {
            site.health = Health::default();
        }
        site.check.server.take_if(|_| !knows_server);
        site.context.has_failed = has_failed;
        site.fall_silent(Some(Sign::Refuses));
        assert_eq!(site.next(silent_s), "nothing");
        site.unit("web").state = Failed;
        assert_eq!(site.next(1) == "fail after 0 s", fails);
    }
}

#[test]
fn a_unit_that_an_operator_stops_twice_moves_nothing() {
    let mut site = Site::new();
    for _ in 0..2 {
        (site.unit("db").is_essential, site.unit("db").state) = (true, Stopped);
        assert_eq!(site.next(99), "restart db after 20 s");
        site.unit("db").state = Active;
        site.next(1);
    }
}

#[test]
fn units_that_fail_in_turn_fail_the_service_unless_it_works_in_between() {
    for (works_s, last) in [(0, "fail"), (1, "restart db")] {
        let mut site = Site::new();
        for (name, expected) in [("db", "restart db"), ("web", "restart web"), ("db", last)] {
            (site.unit(name).is_essential, site.unit(name).state) = (true, Failed);
            assert_eq!(site.next(1), format!("{expected} after 0 s"));
            site.unit(name).state = Active;
            site.next(works_s);
        }
    }
}

#[test]
fn a_late_unit_reloads_only_later_units_that_run() {
    let mut site = Site::new();
    site.health = Health::default();
    (site.unit("pbx").state, site.unit("web").state) = (Changing, Changing);
    assert_eq!(site.next(200), "nothing");
    site.unit("pbx").state = Active;
    assert_eq!(site.next(1), "nothing");
}

#[test]
fn a_unit_that_fails_beside_an_upgrade_gets_the_time_for_that_state() {
    for (is_essential, expected) in [
        (true, "restart db after 20 s"),
        (false, "start db after 1800 s"),
    ] {
        let mut site = Site::new();
        (site.unit("db").is_essential, site.unit("db").state) = (is_essential, Changing);
        site.check.upgrades = true;
        assert_eq!(site.next(10), "nothing");
        site.unit("db").state = Failed;
        assert_eq!(site.next(2000), expected);
    }
}

#[test]
fn the_pauses_of_a_unit_begin_anew_after_10_minutes_without_a_start() {
    for (works_s, pause_s) in [(598, 9), (599, 4)] {
        let mut site = Site::new();
        for (state, seconds) in [(Failed, 1), (Active, works_s), (Failed, 1)] {
            site.unit("web").state = state;
            site.next(seconds);
        }
        assert_eq!(site.next(99), format!("start web after {pause_s} s"));
    }
}
