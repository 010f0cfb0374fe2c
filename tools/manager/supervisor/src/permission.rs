//! Decides whether the service may run on a Primary, from the operator's orders and the service's
//! failures.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{Moment, Orders};

/// The pause after the first failure. It doubles with each further one.
const PAUSE_MIN: Duration = Duration::from_secs(5);
const PAUSE_MAX: Duration = Duration::from_secs(300);
/// Failures are forgotten when the service has run for this long, on any host.
const STABLE: Duration = Duration::from_secs(600);
/// An inactive unit is reported every second. It counts as active again after this time.
const INACTIVE_FOR: Duration = Duration::from_secs(3);
/// How long after an order an inactive unit is started, instead of counting as failed.
const GRACE: Duration = Duration::from_secs(10);

/// Returns the pause that follows a failure, given the pause after the previous one.
pub(crate) fn next_pause(last: Option<Duration>) -> Duration {
    last.map_or(PAUSE_MIN, |last| PAUSE_MAX.min(2 * last))
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Permission {
    /// The newest orders. `None` until `repld` has sent its copy.
    orders: Option<Orders>,
    /// Allows one start in maintenance: for `service start`, or to complete a promotion.
    owes_start: bool,
    /// If set, the service is stopped, and may start again at this time.
    restart_at: Option<Moment>,
    /// The pause after the last failure on this host, until the failures are forgotten.
    pause: Option<Duration>,
    /// Whether the service has not come up since it failed in this term.
    is_retrying: bool,
    running_since: Option<Moment>,
    inactive_until: Option<Moment>,
    grace_until: Option<Moment>,
}

impl Permission {
    pub(crate) fn orders(&self) -> Orders {
        self.orders.unwrap_or_default()
    }

    pub(crate) fn timers(&self) -> [Option<Moment>; 3] {
        let stable_at = self
            .pause
            .and(self.running_since)
            .map(|since| since.after(STABLE));
        [self.restart_at, self.inactive_until, stable_at]
    }

    pub(crate) fn has_orders(&self) -> bool {
        self.orders.is_some()
    }

    /// Adopts the newest orders. The first ones are a stored state, and no new command.
    pub(crate) fn follow_orders(&mut self, new: Orders, now: Moment) {
        let old = self.orders.replace(new).unwrap_or(new);
        let is_start = new.stopped != old.stopped && !new.stopped.is_on;
        if is_start {
            (self.owes_start, self.pause) = (true, None);
            self.restart_at = self.restart_at.map(|_| now);
        }
        if old.maintenance.is_on && (is_start || !new.maintenance.is_on) {
            self.grace_until = Some(now.after(GRACE));
        }
    }

    /// Records whether the service runs on any host.
    pub(crate) fn follow_service(&mut self, runs: bool, now: Moment) {
        self.running_since = runs.then(|| self.running_since.unwrap_or(now));
        self.is_retrying &= !runs || self.restart_at.is_some();
        if self
            .running_since
            .is_some_and(|since| now >= since.after(STABLE))
        {
            self.pause = None;
        }
    }

    pub(crate) fn on_promotion(&mut self) {
        self.owes_start = true;
    }

    pub(crate) fn on_start(&mut self) {
        (self.restart_at, self.inactive_until, self.grace_until) = (None, None, None);
        self.owes_start = false;
    }

    /// Records that the service needs no start, unless it is about to be restarted.
    pub(crate) fn on_started(&mut self) {
        self.owes_start &= self.restart_at.is_some();
    }

    pub(crate) fn on_secondary(&mut self) {
        (self.owes_start, self.is_retrying, self.restart_at) = (false, false, None);
    }

    /// Schedules the next attempt on this host, and returns the pause before it.
    pub(crate) fn on_failure(&mut self, now: Moment) -> Duration {
        let pause = next_pause(self.pause);
        (self.pause, self.restart_at) = (Some(pause), Some(now.after(pause)));
        (self.is_retrying, self.running_since) = (true, None);
        pause
    }

    /// Whether an operator has just ended maintenance, or has asked for a start in it.
    pub(crate) fn is_urged(&self, now: Moment) -> bool {
        self.grace_until.is_some_and(|until| now < until)
    }

    /// Records that the unit of `[failover]` is inactive. Returns whether maintenance explains that.
    pub(crate) fn excuses_inactive_unit(&mut self, now: Moment) -> bool {
        self.inactive_until = Some(now.after(INACTIVE_FOR));
        let restarts = self.is_urged(now);
        if restarts {
            (self.owes_start, self.restart_at) = (true, Some(now));
        }
        restarts || self.orders().maintenance.is_on
    }

    pub(crate) fn is_unit_inactive(&self, now: Moment) -> bool {
        self.inactive_until.is_some_and(|until| now < until)
    }

    pub(crate) fn demands_stop(&self) -> bool {
        self.orders().stopped.is_on || self.restart_at.is_some()
    }

    pub(crate) fn allows_start(&self, now: Moment) -> bool {
        let orders = self.orders();
        !orders.stopped.is_on
            && (!orders.maintenance.is_on || self.owes_start)
            && self.restart_at.is_none_or(|at| now >= at)
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.pause.is_some()
    }

    /// Whether the service has failed here, and its next attempt has not begun.
    pub(crate) fn awaits_retry(&self) -> bool {
        self.has_failed() && self.restart_at.is_some()
    }

    /// Returns the current pause, while this host tries to bring a failed service back.
    pub(crate) fn retry_pause(&self) -> Option<Duration> {
        self.pause
            .filter(|_| self.is_retrying && !self.orders().hold_service())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: u64) -> Moment {
        Moment(Duration::from_secs(second))
    }

    fn run(permission: &mut Permission, command: &str) {
        let mut orders = permission.orders();
        let switch = match command {
            "on" | "off" => &mut orders.maintenance,
            _ => &mut orders.stopped,
        };
        (switch.version, switch.is_on) = (switch.version + 1, matches!(command, "on" | "stop"));
        permission.follow_orders(orders, at(0));
    }

    fn after(commands: &str) -> Permission {
        let mut permission = Permission::default();
        permission.follow_orders(Orders::default(), at(0));
        commands
            .split_whitespace()
            .for_each(|command| run(&mut permission, command));
        permission
    }

    #[test]
    fn the_two_orders_are_independent_and_a_command_works_in_maintenance() {
        for (commands, starts, stops) in [
            ("", true, false),
            ("on", false, false),
            ("on off", true, false),
            ("on stop", false, true),
            ("on stop off", false, true),
            ("stop on start", true, false),
        ] {
            let permission = after(commands);
            assert_eq!(
                (permission.allows_start(at(0)), permission.demands_stop()),
                (starts, stops),
                "{commands}"
            );
        }
    }

    #[test]
    fn a_start_in_maintenance_happens_once_and_not_after_a_reboot() {
        for event in [
            Permission::on_start,
            Permission::on_started,
            Permission::on_secondary,
        ] {
            let mut permission = after("on start");
            event(&mut permission);
            assert!(!permission.allows_start(at(0)));
        }
        let mut rebooted = Permission::default();
        rebooted.follow_orders(after("on start").orders(), at(0));
        assert!(!rebooted.allows_start(at(0)));
    }

    #[test]
    fn the_pauses_grow_to_a_limit_and_service_start_ends_them() {
        let mut permission = after("");
        for pause in [5, 10, 20, 40, 80, 160, 300, 300] {
            permission.on_start();
            permission.on_failure(at(0));
            assert!(permission.demands_stop() && permission.awaits_retry());
            assert!(!permission.allows_start(at(pause - 1)) && permission.allows_start(at(pause)));
        }
        run(&mut permission, "start");
        assert!(permission.allows_start(at(0)) && !permission.awaits_retry());
        assert_eq!(permission.on_failure(at(0)), PAUSE_MIN);
    }

    #[test]
    fn only_a_long_run_without_a_break_clears_a_failure() {
        let mut permission = after("");
        permission.on_failure(at(0));
        permission.on_start();
        assert_eq!(permission.retry_pause(), Some(PAUSE_MIN));
        for (runs, second) in [(true, 0), (false, 599), (true, 9000), (true, 9599)] {
            permission.follow_service(runs, at(second));
            assert!(permission.has_failed() && permission.retry_pause().is_none());
        }
        permission.follow_service(true, at(9600));
        assert!(!permission.has_failed());
    }

    #[test]
    fn a_unit_that_was_stopped_in_maintenance_gets_one_start_in_place() {
        let mut permission = after("on");
        assert!(permission.excuses_inactive_unit(at(0)) && permission.is_unit_inactive(at(1)));
        run(&mut permission, "off");
        assert!(!permission.demands_stop(), "the unit may run again");
        assert!(!permission.clone().excuses_inactive_unit(at(10)));
        assert!(permission.excuses_inactive_unit(at(1)));
        assert!(permission.demands_stop() && permission.allows_start(at(1)));
        permission.on_start();
        assert!(!permission.excuses_inactive_unit(at(2)));
    }

    #[test]
    fn service_start_in_maintenance_restarts_an_inactive_unit() {
        let mut permission = after("on on");
        assert!(permission.excuses_inactive_unit(at(0)) && !permission.demands_stop());
        run(&mut permission, "start");
        assert!(permission.excuses_inactive_unit(at(1)) && permission.demands_stop());
        permission.on_started();
        assert!(permission.allows_start(at(1)));
    }

    #[test]
    fn service_stop_clears_no_failure() {
        let mut permission = after("");
        permission.on_failure(at(0));
        run(&mut permission, "stop");
        assert!(permission.has_failed());
    }
}
