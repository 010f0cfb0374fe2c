//! Runs the plan of a command. All I/O goes through two traits, so that tests run this on a model.

use super::plan::{Plan, Step, refused, unchanged};
use crate::Failure;

/// A command, on real hosts or on a model of them.
pub trait Procedure {
    type Step: Step;

    /// Observes the hosts, and plans the work that is left, also after an interrupted run. Changes
    /// nothing, and refuses work that is bound to fail.
    fn plan(&mut self) -> Result<Plan<Self::Step>, Failure>;

    /// Observes the hosts, and plans the steps that bring the service back. The outcome describes
    /// the state after them, and names the next command.
    ///
    /// The rescue calls this in a new process, so it must depend on durable state only. That state
    /// can also be the one from before the first step, or from after the last.
    fn way_back(&mut self) -> Result<Plan<Self::Step>, Failure>;

    fn apply(&mut self, step: &Self::Step) -> Result<(), Failure>;

    /// Returns the command line that continues an interrupted run.
    fn next_attempt(&self) -> String;

    /// Whether the steps are listed before the question, and not only as they run.
    fn lists_steps(&self) -> bool {
        true
    }

    /// Returns the hosts that the newest plan could not check.
    fn unchecked_hosts(&self) -> Vec<String> {
        Vec::new()
    }
}

/// The operator, the signals and the rescue of one run.
pub trait Runtime {
    /// Prints a line.
    fn say(&mut self, text: &str);
    fn confirm(&mut self, risks: &str) -> Result<(), Failure>;
    /// Keeps termination signals from ending the process, and fails if one has arrived since.
    fn check_signals(&mut self) -> Result<(), Failure>;
    fn ignore_signals(&mut self);
    /// Records durably that [`go_back`] must run once this process is gone.
    fn arm_rescue(&mut self) -> Result<(), Failure>;
    /// Removes that record, if it exists.
    fn disarm_rescue(&mut self) -> Result<(), Failure>;
}

/// The operator's answer to the risks of a plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Consent {
    DryRun,
    Ask,
    Given,
}

impl Consent {
    /// Returns the meaning of the options `--dry-run` and `--yes`.
    pub fn of(dry_run: bool, yes: bool) -> Self {
        match (dry_run, yes) {
            (true, _) => Self::DryRun,
            (false, true) => Self::Given,
            (false, false) => Self::Ask,
        }
    }
}

/// Plans a command, gets the operator's consent, and carries the plan out.
pub fn run<P: Procedure>(
    procedure: &mut P,
    runtime: &mut impl Runtime,
    consent: Consent,
) -> Result<(), Failure> {
    let plan = procedure.plan().map_err(refused)?;
    show(&plan, runtime);
    let list = plan.list();
    match consent {
        Consent::DryRun if !list.is_empty() => {
            let checks = match procedure.unchecked_hosts().join(" and ").as_str() {
                "" => "All checks pass".to_owned(),
                hosts => format!("No check has run on {hosts}"),
            };
            runtime.say(&format!(
                "{checks}. Nothing was changed. The steps would be:{list}"
            ));
            for risk in &plan.risks {
                runtime.say(&format!("needs confirmation: {risk}"));
            }
            return Ok(());
        }
        Consent::DryRun => {}
        Consent::Ask if !plan.risks.is_empty() => {
            if procedure.lists_steps() {
                runtime.say(&format!("The steps:{list}\n"));
            }
            runtime.confirm(&plan.risks.join("; "))?;
            // The question may have been open for hours.
            let now = procedure.plan().map_err(refused)?;
            if (&now.steps, &now.risks) != (&plan.steps, &plan.risks) {
                return Err(unchanged(
                    "the cluster has changed meanwhile: run this again",
                ));
            }
            carry_out(&plan, procedure, runtime)?;
        }
        Consent::Ask | Consent::Given => carry_out(&plan, procedure, runtime)?,
    }
    if !plan.outcome.is_empty() {
        let gap = if list.is_empty() { "" } else { "\n" };
        runtime.say(&format!("{gap}{}", plan.outcome));
    }
    Ok(())
}

/// Takes the way back, and returns its outcome. After a failure the rescue stays, and tries again.
pub fn go_back(
    procedure: &mut impl Procedure,
    runtime: &mut impl Runtime,
) -> Result<String, Failure> {
    runtime.ignore_signals();
    let plan = procedure.way_back()?;
    show(&plan, runtime);
    apply(&plan, procedure, runtime)?;
    runtime.disarm_rescue()?;
    Ok(plan.outcome)
}

fn show<S>(plan: &Plan<S>, runtime: &mut impl Runtime) {
    if !plan.summary.is_empty() {
        runtime.say(&format!("{}\n", plan.summary.trim_end()));
    }
    for warning in &plan.warnings {
        runtime.say(&crate::ui::status::warning(warning));
    }
}

fn carry_out<P: Procedure>(
    plan: &Plan<P::Step>,
    procedure: &mut P,
    runtime: &mut impl Runtime,
) -> Result<(), Failure> {
    // The rescue of an earlier run must outlive a run that does nothing.
    if plan.steps.is_empty() {
        return Ok(());
    }
    if plan.steps.iter().any(Step::needs_rescue) {
        runtime.arm_rescue().map_err(refused)?;
    }
    let Err(failure) = apply(plan, procedure, runtime) else {
        return runtime.disarm_rescue();
    };
    let state = go_back(procedure, runtime).unwrap_or_else(|second| {
        format!(
            "The way back failed too: {second}. The service may be stopped. Fix that, and run `{}`",
            procedure.next_attempt()
        )
    });
    // A failure with nothing to add keeps its exit code.
    Err(if state.is_empty() {
        failure
    } else {
        failed!("{failure}. {state}")
    })
}

/// Applies the steps in their order, up to the first failure or signal.
fn apply<P: Procedure>(
    plan: &Plan<P::Step>,
    procedure: &mut P,
    runtime: &mut impl Runtime,
) -> Result<(), Failure> {
    let (mut number, count) = (0, plan.lines().len());
    for step in &plan.steps {
        runtime.check_signals()?;
        if let Some(line) = step.line() {
            number += 1;
            runtime.say(&format!("[{number}/{count}] {line}"));
        }
        procedure.apply(step)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
