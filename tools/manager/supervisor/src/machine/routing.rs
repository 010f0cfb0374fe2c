//! Connects the supervisor's states to an address that a provider routes (A14 to A17).

use std::time::Duration;

use super::{State, Supervisor, Then};
use crate::provider::Task;
use crate::{Access, Action, Call, Peer, Reason, Remedy, Route};

/// How long a standby must have had the address that this host cannot take. The time exceeds a
/// test's period and its time-out, so an old answer moves nothing.
const STRAY_PATIENCE: Duration = Duration::from_secs(90);

impl Supervisor {
    /// Applies the result of a call.
    pub(super) fn follow_provider(&mut self) {
        let Some(reply) = self.seen.reply.take() else {
            return;
        };
        let (route, had_fault) = (self.provider.route(), self.provider.lacks_access());
        self.provider.on_reply(reply, self.seen.now);
        match (had_fault, self.provider.access()) {
            (false, Access::Fails(why)) => {
                self.warn(format!("the provider's program fails: {why}"))
            }
            (true, Access::Works) => self.log("the provider's program works again"),
            _ => {}
        }
        match (route, self.provider.route()) {
            (Route::Here, Route::Elsewhere) => {
                let cause = "the provider stopped routing the address to this host";
                self.outages.interrupt(cause, Remedy::Continued);
                self.warn(cause);
            }
            (Route::Elsewhere | Route::Unconfirmed, Route::Here) => {
                self.log("the provider routes the address to this host")
            }
            _ => {}
        }
        if planted!(UnknownStopsService) && self.provider.lacks_access() {
            self.stop(Reason::Failed, Then::Stay);
        }
    }

    fn provider_task(&self) -> Task {
        let is_target = self.seen.planned.as_ref().is_some_and(|planned| {
            let node = self.seen.node.as_ref();
            planned.to == self.settings.name && node.is_none_or(|node| node.epoch <= planned.epoch)
        });
        match self.state {
            State::Serving(_) => Task::Keep,
            State::Silenced(_) if planted!(TakeWithoutLease) => Task::Keep,
            State::Idle if is_target => Task::Prepare,
            State::Idle => Task::StandBy,
            _ => Task::Wait,
        }
    }

    pub(super) fn peer_with_address(&self) -> Option<&Peer> {
        let mut peers = self.seen.node.iter().flat_map(|node| &node.peers);
        peers.find(|peer| {
            peer.report
                .as_ref()
                .is_some_and(|report| report.has_address)
        })
    }

    /// Begins and ends the calls that the state after this step demands.
    pub(super) fn call_provider(&mut self) {
        if !self.settings.has_provider {
            return;
        }
        let (task, is_disputed) = (self.provider_task(), self.peer_with_address().is_some());
        let actions = self.provider.pursue(task, is_disputed, self.seen.now);
        if actions.contains(&Action::Call(Call::Take)) {
            self.log("asking the provider to route the address to this host");
        }
        // A full log blocks the actions that follow it.
        self.actions.splice(..0, actions);
        self.follow_address(task);
    }

    /// Moves the service to the address, if the address cannot come to the service (A17).
    fn follow_address(&mut self, task: Task) {
        let is_stuck = task == Task::Keep
            && self.provider.lacks_access()
            && !self.permission.orders().hold_service();
        let is_able = |peer: &&Peer| {
            peer.is_heir
                && peer
                    .report
                    .as_ref()
                    .is_some_and(|r| !r.has_failed && !r.gateway.is_cut_off())
        };
        let heir = self
            .peer_with_address()
            .filter(is_able)
            .filter(|_| is_stuck);
        let to = heir.map(|peer| peer.name.clone());
        if self
            .without_route
            .lasts(to.is_some(), STRAY_PATIENCE, self.seen.now)
            && let Some(to) = to
        {
            self.without_route = Default::default();
            self.warn(format!(
                "{to} has the provider's address, and this host cannot take it: moving the service"
            ));
            self.actions.push(Action::MoveTo(to));
        }
    }
}
