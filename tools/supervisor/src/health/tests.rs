use UnitState::{Active, Changing, Failed, Stopped};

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
            (site.next(9999).as_str(), site.health.trouble()),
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
        assert!(
            site.health.passes() && site.health.impairment().unwrap().contains("web has failed")
        );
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
        assert_eq!(site.next(9999), expected);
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
        assert!(site.next(9999) == "nothing" && site.health.trouble().is_some());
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
