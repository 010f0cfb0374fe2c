//! The transitions that lead to and from the Primary's role (A6 to A8, A12, A20, A21).

use std::time::Duration;

use super::{State, Supervisor, Then};
use crate::candidacy::REST;
use crate::handover::Duty;
use crate::{Action, Cleanup, Reason, Run};

/// How long only another host must have had the gateway. The pings take 5 s more to show the loss.
/// Calls survive a pulled cable for that time, and a move ends them all.
const GATEWAY_PATIENCE: Duration = Duration::from_secs(10);
/// How long only another host must have had a link.
const LINK_PATIENCE: Duration = Duration::from_secs(15);

impl Supervisor {
    /// Returns the number of nodes that go before this one, if it may take over at all (A8).
    fn place(&self, duty: &Duty) -> Option<u32> {
        let choice = self.choice()?;
        let node = choice.node;
        let restarts = node.peer_restarts || self.lease.reserved_epoch(self.seen.now).is_some();
        if node.is_primary || restarts || self.resigns() {
            return None;
        }
        let waits = self.in_maintenance()
            || self.seen.awaits_orders
            || (self.is_declared() && self.candidacy.was_cut_off(node));
        let is_fit = node.is_electable && node.is_up_to_date && !waits;
        match duty {
            // A move from before the maintenance is completed, or the service would stay down. A
            // target that lacks the last records fetches them during its promotion.
            Duty::TakeOver => (is_fit || node.is_vacant()).then_some(0),
            Duty::None => is_fit.then(|| choice.place(self.candidacy.former())),
            Duty::Wait | Duty::Release(_) => None,
        }
    }

    /// Whether this node takes its role back for a silenced service, out of turn (A7). A `repld`
    /// that gave up the role and kept running had a reason, such as its disk or an operator.
    fn returns(&mut self) -> bool {
        let (State::Silenced(silenced), Some(node)) = (self.state, &self.seen.node) else {
            return false;
        };
        // A supervisor that has seen no term has started after the exit.
        let exited = self
            .seen
            .exited_epoch
            .or(self.term.is_none().then_some(silenced.epoch));
        let is_free = !node.is_primary && node.is_electable && !self.lease.restarts();
        exited.is_some_and(|epoch| is_free && self.candidacy.may_return(epoch, self.seen.now))
    }

    pub(super) fn seek_promotion(&mut self, duty: &Duty) {
        let now = self.seen.now;
        if *duty == Duty::TakeOver {
            self.candidacy.rest_until(now);
        }
        let (place, returns) = (self.place(duty), self.returns() && !planted!(NoReturn));
        let node = self.seen.node.as_ref();
        let place = place.filter(|_| node.is_some_and(|node| node.is_vacant()));
        let is_due = self.candidacy.is_due(place, self.lease.length(), now);
        let Some(node) = node else {
            return;
        };
        let is_free = matches!(self.state, State::Idle | State::Silenced(_));
        if is_free
            && (is_due || returns)
            && let Some(request) = self.candidacy.promote(node, now)
        {
            self.actions.push(request);
            self.permission.on_promotion();
            return self.warn(if returns {
                "repld is back, and the service waits for it: promoting this node again"
            } else {
                "there is no Primary, and this node has the newest data: promoting it"
            });
        }
        // An open request would overtake the Primary at the end of this outage, or in the next one.
        let has_rival =
            node.primary.is_some() && node.lease_left.is_some_and(|left| !left.is_zero());
        let is_unwanted = !node.is_primary
            && *duty != Duty::TakeOver
            && (has_rival || self.candidacy.was_cut_off(node));
        if self.is_declared() && self.state == State::Idle && self.seen.is_promoting && is_unwanted
        {
            self.log("the Primary may still have calls: withdrawing the request for promotion");
            self.state = State::Resigning;
        }
    }

    /// Stops the service, demotes this node, and gives other nodes priority for a while.
    pub(super) fn give_up(&mut self, why: &str) {
        let seconds = REST.as_secs();
        self.warn(format!(
            "{why}: demoting this node, and leaving the service to other nodes for {seconds} s"
        ));
        self.candidacy.rest_until(self.seen.now.after(REST));
        self.stop(Reason::Failed, Then::Resign);
    }

    /// Whether this host may hand the service over without a command.
    fn may_move(&self) -> bool {
        self.is_declared()
            && self.lease.is_valid(self.seen.now)
            && !self.resigns()
            && !self.permission.orders().hold_service()
    }

    /// Gives the service away if it has failed or lost the network, and another host is better (A12).
    pub(super) fn seek_better_host(&mut self) {
        let (service, now) = (&self.seen.service, self.seen.now);
        let choice = self.choice().filter(|_| self.may_move());
        if self.permission.awaits_retry() && choice.as_ref().is_some_and(|c| c.has_untried_host()) {
            return self.give_up("another host can run the service");
        }
        let serves = matches!(self.state, State::Serving(_)) && service.run == Run::Started;
        let has_link = service.link_fault.is_none() && (!serves || service.address_fault.is_none());
        let better = |has_link| Some(choice.as_ref()?.host_with_network(has_link)?.to_owned());
        let (by_gateway, by_link) = (better(true), better(false).filter(|_| !has_link));
        // The pings lag behind a link that returns, so each cause has its own time.
        let lacks_gateway = self
            .without_gateway
            .lasts(by_gateway.is_some(), GATEWAY_PATIENCE, now);
        let lacks_link = self
            .without_link
            .lasts(by_link.is_some(), LINK_PATIENCE, now);
        if let Some(to) = by_gateway
            .or(by_link)
            .filter(|_| lacks_gateway || lacks_link)
        {
            (self.without_gateway, self.without_link) = Default::default();
            self.warn(format!(
                "the phones' network reaches {to}, but not this host: moving the service"
            ));
            self.actions.push(Action::MoveTo(to));
        }
    }

    /// Moves the service to a host that reaches more networks, at a moment without calls (A20).
    pub(super) fn seek_more_networks(&mut self) {
        let serves = self.may_move() && matches!(self.state, State::Serving(_));
        let choice = self.choice().filter(|_| serves);
        let host = choice.and_then(|choice| choice.host_with_more_networks().map(str::to_owned));
        let is_idle = self.is_idle();
        let (limit, now) = (self.seen.network_move_wait, self.seen.now);
        let was_waiting = self.widening.target().is_some();
        let action = self.widening.step(host.as_deref(), is_idle, limit, now);
        let Some(to) = self.widening.target() else {
            return;
        };
        let step = match action {
            Some(Action::MoveTo(_)) => "the wait for the calls is over, so the service moves",
            Some(_) => "there is no call, so the service moves",
            None if was_waiting => return,
            None => "the service moves at a moment without calls",
        };
        self.log(format!("{to} reaches more networks than this host: {step}"));
        self.actions.extend(action);
    }

    /// Hands the service over once, if the phones again do not reach it on this host (A21).
    pub(super) fn seek_phone_port(&mut self) {
        let serves = self.may_move() && matches!(self.state, State::Serving(_));
        let choice = self.choice().filter(|_| serves);
        let host = choice.and_then(|choice| choice.host_with_phone_port().map(str::to_owned));
        let (is_idle, runs_elsewhere, now) = (self.is_idle(), self.runs_elsewhere(), self.seen.now);
        self.retreat.follow_peers(runs_elsewhere, now);
        if let Some(action) = self.retreat.step(host, is_idle, now) {
            self.warn("this host has failed before, and lacks a port of the phones: there is no call, so the service moves");
            self.actions.push(action);
        }
    }

    /// Whether the latest count has found no call.
    fn is_idle(&self) -> bool {
        self.report.calls.iter().any(|count| count.result == Ok(0))
    }

    /// Lets the peers skip the lease, once both `repld` and the service are gone (A6).
    pub(super) fn report_exit(&mut self) {
        let now = self.seen.now;
        // Until the clean-up is past the flush, the addresses may still be on this host.
        let is_gone = matches!(self.state, State::Idle | State::Resigning)
            && (!self.is_declared() || self.seen.service.cleanup != Cleanup::Flushes);
        if (is_gone || planted!(ExitReportedEarly))
            && self.lease.reserved_epoch(now).is_none()
            && let Some((epoch, until)) = self
                .term
                .take_if(|term| Some(term.0) == self.seen.exited_epoch)
            && now < until
        {
            self.actions.push(Action::ReportExit(epoch));
            self.log(
                "repld and the service have stopped: telling the peers not to wait for the lease",
            );
        }
    }

    /// Demotes the node, after the service has stopped and its cache is written (A6).
    pub(super) fn while_resigning(&mut self) {
        let (seen, now) = (&self.seen, self.seen.now);
        if !self.lease.holds(now) {
            self.actions.push(Action::FailWaitingDevices);
        }
        let is_ready = self.candidacy.is_settled_at(seen.node.as_ref().map_or(now, |node| node.at))
            // A restarting `repld` promotes itself, so the demotion has to follow the restart.
            && self.lease.reserved_epoch(now).is_none()
            && seen.service.cleanup != Cleanup::Flushes;
        // The time-out of an open promotion is too long to wait for.
        if seen.is_promoting || (is_ready && seen.node.as_ref().is_some_and(|node| node.is_primary))
        {
            self.actions.extend(self.candidacy.demote(seen));
        } else if is_ready && !seen.shuts_down {
            self.state = State::Idle;
        } else if is_ready && seen.service.cleanup != Cleanup::Removes {
            self.state = State::Ended;
        }
    }
}
