//! Builds one report for all periodic tasks that run at the same tick.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use repl_cluster::admin::Status;
use repl_cluster::host::memo::Memo;
use repl_cluster::host::ticks;

use super::changes::Changes;

/// The longest use of a report. It divides the period of every task, so no task gets a report from
/// before its tick.
const LIFETIME: Duration = Duration::from_millis(10);

/// Returns a function that calls `build` again after each change and each tick.
pub(crate) fn share<B: Fn() -> Status>(
    changes: &Changes,
    build: B,
) -> impl Fn() -> Rc<Status> + Clone + use<B> {
    let shared = Rc::new((changes.subscribe(), RefCell::new(Memo::default()), build));
    move || {
        let (count, last, build) = &*shared;
        let moment = (*count.borrow(), ticks::next(LIFETIME));
        Rc::clone(last.borrow_mut().get(moment, |_| Rc::new(build())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_is_shared_only_until_a_change_or_a_tick() {
        let changes = Changes::default();
        let report = share(&changes, crate::fixtures::example);
        let survives = |event: &dyn Fn()| {
            (0..20).any(|_| {
                let before = report();
                event();
                Rc::ptr_eq(&before, &report())
            })
        };
        assert!(survives(&|| ()));
        assert!(!survives(&|| changes.announce()));
        assert!(!survives(&|| std::thread::sleep(ticks::until_next(
            LIFETIME
        ))));
    }
}
