//! Measures each outage, and finds its cause (A13). The host on which the service returns reports it.

use std::time::Duration;

use crate::networks::gain;
use crate::{Moment, Observation, Outage, Phase, Reason, Remedy, Standing};

/// The outages that a report keeps, in case `repld` misses some reports.
const KEPT_MAX: usize = 8;

#[derive(Clone, PartialEq, Eq)]
enum Cause {
    PlannedMove,
    Other(String),
}

#[derive(Clone, Default)]
pub(crate) struct Outages {
    /// The last time at which the service was known to work.
    worked_at: Option<Moment>,
    /// The peer that last had the service. `None` if that was this host.
    host: Option<String>,
    /// The cause of the current outage, and the largest remedy that this host has applied.
    current: Option<(Cause, Remedy)>,
    ended: Vec<Outage>,
}

impl Outages {
    /// Records an interruption on this host. A restart outweighs a pause.
    pub(crate) fn interrupt(&mut self, cause: &str, remedy: Remedy) {
        match &mut self.current {
            None | Some((_, Remedy::Continued)) => {
                self.current = Some((Cause::Other(cause.to_owned()), remedy))
            }
            Some((_, applied)) if remedy != Remedy::Continued => *applied = remedy,
            Some(_) => {}
        }
    }

    /// Follows a service that another host runs or gives up.
    pub(crate) fn follow_peers(&mut self, seen: &Observation) {
        let Some(node) = &seen.node else {
            return;
        };
        for peer in &node.peers {
            let (name, is_primary) = (&peer.name, node.primary.as_ref() == Some(&peer.name));
            let Some(report) = &peer.report else {
                continue;
            };
            if is_primary && report.phase != Phase::Stopped {
                self.host = Some(name.clone());
                self.worked_at.get_or_insert(report.at);
            }
            if self.host.as_ref() != Some(name) {
                continue;
            }
            if is_primary && report.works() {
                (self.worked_at, self.current) = (Some(report.at), None);
            }
            let is_planned = seen
                .planned
                .as_ref()
                .is_some_and(|planned| planned.epoch >= node.epoch);
            let cause = match report.trouble.as_ref().or(report.failure.as_ref()) {
                _ if seen.orders.is_some_and(|orders| orders.stopped.is_on) => {
                    Cause::Other("an operator stopped the service".to_owned())
                }
                _ if is_planned && report.gateway.is_cut_off() => {
                    Cause::Other(format!("{name} lost the phones' network"))
                }
                Some(why) if !report.works() => Cause::Other(format!("on {name}, {why}")),
                _ if is_planned && report.standing.is_some_and(Standing::lacks_phone_port) => {
                    Cause::Other(format!("{name} lacked a port of the phones"))
                }
                _ if is_planned => match gain(&seen.networks, &report.networks) {
                    Some(network) => Cause::Other(format!("{name} lost the network {network}")),
                    None => Cause::PlannedMove,
                },
                _ if report.phase != Phase::Stopping || self.current.is_some() => continue,
                _ => Cause::Other(format!(
                    "{name} stopped the service, as it does at a shutdown"
                )),
            };
            self.current = Some((cause, Remedy::MovedFrom(name.clone())));
        }
    }

    /// Whether an operator has moved the service here. `None` unless it comes from another host.
    pub(crate) fn is_arrival_planned(&self) -> Option<bool> {
        let is_planned = matches!(self.current, Some((Cause::PlannedMove, _)));
        self.host.as_ref().map(|_| is_planned)
    }

    /// Records that the service worked on this host at this time, which ends an outage.
    pub(crate) fn on_working(&mut self, at: Moment) {
        let (since, current) = (self.worked_at.replace(at), self.current.take());
        let ended = match self.host.take() {
            Some(_) if planted!(MoveNotReported) => None,
            Some(host) => {
                let cause = current.map_or_else(
                    || Cause::Other(format!("{host} stopped answering")),
                    |c| c.0,
                );
                Some((cause, Remedy::MovedFrom(host)))
            }
            None => current,
        };
        if let (Some(since), Some((cause, remedy))) = (since, ended) {
            self.add(Outage {
                ended: at,
                length: at.since(since),
                remedy,
                is_planned: cause == Cause::PlannedMove,
                cause: match cause {
                    Cause::PlannedMove => Reason::Move.cause().to_owned(),
                    Cause::Other(text) => text,
                },
            });
        }
    }

    pub(crate) fn add(&mut self, mut outage: Outage) {
        if let Some(last) = self.ended.last() {
            outage.ended = outage.ended.max(last.ended.after(Duration::from_millis(1)));
        }
        if self.ended.len() == KEPT_MAX {
            self.ended.remove(0);
        }
        self.ended.push(outage);
    }

    pub(crate) fn ended(&self) -> &[Outage] {
        &self.ended
    }
}
