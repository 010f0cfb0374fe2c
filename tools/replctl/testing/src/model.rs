//! Runs a command on a model of the hosts, with the real executor, and stops it after every step.

use std::cell::Cell;

use repl_base::Failure;
use repl_base::procedure::{self, Consent, Plan, Procedure, Runtime};

/// A model of the hosts. Its [`Procedure`] gives the model's facts to the real planners.
pub trait Model: Procedure + Clone {
    /// Forgets all that the command's process had only in memory.
    fn end_process(&mut self) {}

    /// Cuts the power of the command's host, and boots that host up to the start of the rescue.
    fn reboot(&mut self);

    /// Asserts the rules that hold at every instant, such as that no two hosts run the service.
    fn assert_safe(&self);

    /// Asserts that the service runs, unless it has to stay stopped.
    fn assert_recovered(&self);

    /// Asserts the result of the command.
    fn assert_complete(&self);
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Accident {
    /// The next step fails without an effect. A signal is the same to the executor.
    Failure,
    Kill,
    PowerCut,
}

/// One process, whose step with the index `at` meets the accident.
struct Run<'a, M> {
    model: &'a mut M,
    accident: Accident,
    at: usize,
    steps: usize,
}

impl<M: Model> Procedure for Run<'_, M> {
    type Step = M::Step;

    fn plan(&mut self) -> Result<Plan<M::Step>, Failure> {
        self.model.plan()
    }

    fn way_back(&mut self) -> Result<Plan<M::Step>, Failure> {
        if self.steps > self.at && self.accident != Accident::Failure {
            return Err(Failure::Failed("the process is gone".into()));
        }
        self.model.way_back()
    }

    fn apply(&mut self, step: &M::Step) -> Result<(), Failure> {
        self.steps += 1;
        if self.steps - 1 == self.at {
            return Err(Failure::Failed("the accident".into()));
        }
        let result = self.model.apply(step);
        self.model.assert_safe();
        result
    }

    fn next_attempt(&self) -> String {
        self.model.next_attempt()
    }
}

/// A runtime that only keeps the record of the rescue.
#[derive(Clone, Default)]
struct Record {
    is_armed: bool,
    was_armed: bool,
}

impl Runtime for Record {
    fn say(&mut self, _: &str) {}

    fn confirm(&mut self, _: &str) -> Result<(), Failure> {
        Ok(())
    }

    fn check_signals(&mut self) -> Result<(), Failure> {
        Ok(())
    }

    fn ignore_signals(&mut self) {}

    fn arm_rescue(&mut self) -> Result<(), Failure> {
        (self.is_armed, self.was_armed) = (true, true);
        Ok(())
    }

    fn disarm_rescue(&mut self) -> Result<(), Failure> {
        self.is_armed = false;
        Ok(())
    }
}

/// Runs `work` as one process. Returns whether it got as far as the accident.
fn process<M: Model>(
    model: &mut M,
    (accident, at): (Accident, usize),
    work: impl FnOnce(&mut Run<'_, M>) -> Result<(), Failure>,
) -> bool {
    let mut run = Run {
        model,
        accident,
        at,
        steps: 0,
    };
    let result = work(&mut run);
    let is_hit = run.steps > at;
    assert_eq!(result.is_err(), is_hit, "{result:?}");
    model.end_process();
    if accident == Accident::PowerCut {
        model.reboot();
    }
    model.assert_safe();
    is_hit
}

const NO_ACCIDENT: (Accident, usize) = (Accident::Failure, usize::MAX);

fn command<M: Model>(model: &mut M, record: &mut Record, accident: (Accident, usize)) -> bool {
    process(model, accident, |run| {
        procedure::run(run, record, Consent::Ask)
    })
}

fn rescue<M: Model>(model: &mut M, record: &mut Record, accident: (Accident, usize)) -> bool {
    record.is_armed
        && process(model, accident, |run| {
            procedure::go_back(run, record).map(drop)
        })
}

/// Runs the command to its end, and checks its result.
pub fn complete<M: Model>(model: &mut M) {
    command(model, &mut Record::default(), NO_ACCIDENT);
    model.assert_complete();
}

/// Returns the hosts after an accident at the step with the index `at`, before any rescue. `None`
/// if the plan has no such step.
pub fn interrupted<M: Model>(start: &M, accident: Accident, at: usize) -> Option<M> {
    let mut model = start.clone();
    command(&mut model, &mut Record::default(), (accident, at)).then_some(model)
}

/// Names the accidents of a check that panics.
struct Scene(Cell<(Accident, usize, Option<usize>)>);

impl Drop for Scene {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let (accident, at, in_rescue) = self.0.get();
            repl_base::eprintln!(
                "after {accident:?} at step {at}, and at {in_rescue:?} of the rescue"
            );
        }
    }
}

/// Lets each accident happen at each step of the command, and again at each step of its rescue.
/// Checks that the service comes back by itself, and that a second run completes, also one that
/// overtakes the rescue.
pub fn interrupt_everywhere<M: Model>(start: &M) {
    for accident in [Accident::Failure, Accident::Kill, Accident::PowerCut] {
        for at in 0.. {
            let scene = Scene(Cell::new((accident, at, None)));
            let (mut stopped, mut record) = (start.clone(), Record::default());
            if !command(&mut stopped, &mut record, (accident, at)) {
                assert!(at > 0, "the plan has no steps");
                // The process can also die between its last step and the removal of the record.
                record.is_armed = record.was_armed;
                rescue(&mut stopped, &mut record, NO_ACCIDENT);
                stopped.assert_complete();
                break;
            }
            complete(&mut stopped.clone());
            for in_rescue in 0.. {
                scene.0.set((accident, at, Some(in_rescue)));
                let (mut model, mut record) = (stopped.clone(), record.clone());
                let is_hit = rescue(&mut model, &mut record, (accident, in_rescue));
                rescue(&mut model, &mut record, NO_ACCIDENT);
                model.assert_recovered();
                complete(&mut model);
                if !is_hit {
                    break;
                }
            }
        }
    }
}
