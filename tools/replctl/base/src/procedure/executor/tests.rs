use std::cell::RefCell;

use repl_cluster::admin::{Code, Problem};

use super::*;

impl Step for &str {
    fn line(&self) -> Option<String> {
        (*self != "sync").then(|| (*self).to_owned())
    }

    fn needs_rescue(&self) -> bool {
        *self == "stop"
    }
}

/// Records each call and each printed line.
#[derive(Default)]
struct Bench {
    log: RefCell<Vec<String>>,
    /// The results of the observations. The last one stays.
    plans: RefCell<Vec<Plan<&'static str>>>,
    failing: &'static [&'static str],
    signal_after: &'static str,
    state: &'static str,
    unchecked: Vec<String>,
}

impl Bench {
    fn new(plans: &[Plan<&'static str>], failing: &'static [&'static str]) -> Self {
        Self {
            plans: plans.to_vec().into(),
            failing,
            state: "It runs",
            ..Self::default()
        }
    }

    fn call(&self, name: &str) -> Result<(), Failure> {
        self.log.borrow_mut().push(format!("<{name}>"));
        match self.failing.contains(&name) {
            true => Err(Failure::Failed(format!("no {name}"))),
            false => Ok(()),
        }
    }

    fn run(&self, dry_run: bool, yes: bool) -> String {
        let failure = run(&mut &*self, &mut &*self, Consent::of(dry_run, yes)).err();
        let mut log = self.log.take();
        log.extend(failure.map(|failure| format!("error: {failure}")));
        log.join("|")
    }
}

impl Procedure for &Bench {
    type Step = &'static str;

    fn unchecked_hosts(&self) -> Vec<String> {
        self.unchecked.clone()
    }

    fn plan(&mut self) -> Result<Plan<Self::Step>, Failure> {
        let mut plans = self.plans.borrow_mut();
        match plans.len() {
            0 => Err(Failure::Failed("no room".into())),
            1 => Ok(plans[0].clone()),
            _ => Ok(plans.remove(0)),
        }
    }

    fn way_back(&mut self) -> Result<Plan<Self::Step>, Failure> {
        Ok(Plan::new(vec!["start"], self.state))
    }

    fn apply(&mut self, step: &Self::Step) -> Result<(), Failure> {
        self.call(step)
    }

    fn next_attempt(&self) -> String {
        "again".into()
    }
}

impl Runtime for &Bench {
    fn say(&mut self, text: &str) {
        self.log.borrow_mut().push(text.to_owned());
    }

    fn confirm(&mut self, risks: &str) -> Result<(), Failure> {
        self.call(risks)
    }

    fn check_signals(&mut self) -> Result<(), Failure> {
        let has = |name| self.log.borrow().contains(&format!("<{name}>"));
        match has(self.signal_after) && !has("ignore") {
            true => Err(Failure::Failed("interrupted".into())),
            false => Ok(()),
        }
    }

    fn ignore_signals(&mut self) {
        self.call("ignore").unwrap();
    }

    fn arm_rescue(&mut self) -> Result<(), Failure> {
        self.call("arm")
    }

    fn disarm_rescue(&mut self) -> Result<(), Failure> {
        self.call("disarm")
    }
}

fn risky() -> Plan<&'static str> {
    Plan {
        risks: vec!["calls end".into()],
        ..Plan::new(vec!["stop", "sync", "copy"], "Done")
    }
}

const QUESTION: &str = "The steps:\n  1. stop\n  2. copy\n|<calls end>";
const WHOLE_RUN: &str = "<arm>|[1/2] stop|<stop>|<sync>|[2/2] copy|<copy>|<disarm>|\nDone";

#[test]
fn the_rescue_is_armed_from_before_the_first_step_until_after_the_last() {
    let bench = Bench::new(&[risky()], &[]);
    assert_eq!(bench.run(false, true), WHOLE_RUN);
    assert_eq!(bench.run(false, false), format!("{QUESTION}|{WHOLE_RUN}"));
}

#[test]
fn a_dry_run_shows_the_plan_and_changes_nothing() {
    let plan = Plan {
        summary: "Found\n\n".into(),
        warnings: vec![Problem::warning(Code::OldCopy, "old")],
        ..risky()
    };
    assert_eq!(
        Bench::new(&[plan], &[]).run(true, true),
        "Found\n|Warning: old [old-copy]\n|All checks pass. Nothing was changed. The steps would be:\n  1. \
         stop\n  2. copy|needs confirmation: calls end"
    );
    assert_eq!(
        Bench::new(&[Plan::new(vec!["sync"], "Done")], &[]).run(true, false),
        "Done"
    );
}

#[test]
fn a_dry_run_names_the_hosts_that_it_could_not_check() {
    let bench = Bench {
        unchecked: vec!["b".into(), "c".into()],
        ..Bench::new(&[Plan::new(vec!["copy"], "")], &[])
    };
    assert_eq!(
        bench.run(true, false),
        "No check has run on b and c. Nothing was changed. The steps would be:\n  1. copy"
    );
}

#[test]
fn a_harmless_plan_needs_no_question_and_no_rescue() {
    let run = |steps| Bench::new(&[Plan::new(steps, "")], &[]).run(false, false);
    assert_eq!(run(vec!["copy"]), "[1/1] copy|<copy>|<disarm>");
    assert_eq!(run(vec![]), "");
}

#[test]
fn no_step_runs_without_a_plan_a_consent_and_a_rescue() {
    assert_eq!(
        Bench::new(&[], &[]).run(false, true),
        "error: nothing was changed: no room"
    );
    assert_eq!(
        Bench::new(&[risky()], &["calls end"]).run(false, false),
        format!("{QUESTION}|error: no calls end")
    );
    assert_eq!(
        Bench::new(&[risky()], &["arm"]).run(false, true),
        "<arm>|error: nothing was changed: no arm"
    );
}

#[test]
fn an_answer_covers_only_the_steps_and_risks_that_were_shown() {
    let (mut longer, mut riskier) = (risky(), risky());
    longer.steps.push("sync");
    riskier.risks.push("points are lost".into());
    for later in [longer, riskier] {
        let log = Bench::new(&[risky(), later], &[]).run(false, false);
        assert!(
            log.starts_with(&format!("{QUESTION}|error: nothing was changed")),
            "{log}"
        );
    }
}

#[test]
fn a_failure_and_a_signal_take_the_same_way_back() {
    let back = "<arm>|[1/2] stop|<stop>|<ignore>|[1/1] start|<start>|<disarm>|error:";
    let failing = Bench::new(&[risky()], &["stop"]);
    assert_eq!(failing.run(false, true), format!("{back} no stop. It runs"));
    assert_eq!(
        Bench {
            state: "",
            ..failing
        }
        .run(false, true),
        format!("{back} no stop")
    );
    let signalled = Bench {
        signal_after: "stop",
        ..Bench::new(&[risky()], &[])
    };
    assert_eq!(
        signalled.run(false, true),
        format!("{back} interrupted. It runs")
    );
}

#[test]
fn the_rescue_stays_after_a_failed_way_back() {
    let log = Bench::new(&[risky()], &["copy", "start"]).run(false, true);
    assert!(
        log.contains("<start>|error: no copy. The way back failed too: no start."),
        "{log}"
    );
    assert!(log.ends_with("run `again`"), "{log}");
}

#[test]
fn a_step_needs_no_rescue_by_default() {
    #[derive(PartialEq)]
    struct Harmless;
    impl Step for Harmless {
        fn line(&self) -> Option<String> {
            None
        }
    }
    assert!(!Harmless.needs_rescue());
}

#[test]
fn a_refused_option_stays_a_usage_error() {
    let failure = refused(Failure::Usage("no such volume".into()));
    assert!(matches!(failure, Failure::Usage(_)));
}
