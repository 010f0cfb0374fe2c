//! Removes virtual addresses from a host that does not run the service.

use std::net::IpAddr;
use std::time::Duration;

use repl_cluster::admin::Problem;
use repl_cluster::manager::admin::impairment::impaired;
use repl_cluster::manager::config::service::ServiceConfig;
use repl_service::Clock;
use supervisor::Moment;

use super::{addresses, interfaces};

/// How long one removal is reported.
const REPORT_TIME: Duration = Duration::from_secs(30);
/// An address that returns within this time is reported for as long.
const RETURN_TIME: Duration = Duration::from_secs(600);

pub(super) struct Strays {
    replication_ips: Vec<IpAddr>,
    history: History,
}

enum History {
    /// An address may be left from a run, or from the time before `protect`. That is no fault.
    Unchecked,
    Clean,
    Removed {
        ip: IpAddr,
        at: Moment,
        report_time: Duration,
    },
}

impl Strays {
    pub(super) fn new(replication_ips: Vec<IpAddr>) -> Self {
        Self {
            replication_ips,
            history: History::Unchecked,
        }
    }

    pub(super) fn forget(&mut self) {
        self.history = History::Unchecked;
    }

    /// Removes the addresses that this host can spare. Returns what the operator has to correct.
    pub(super) fn remove(&mut self, declared: &ServiceConfig) -> Option<Problem> {
        let (present, now) = (interfaces::present().ok()?, Moment::now());
        let own = interfaces::own(&present, declared);
        let mut strays = addresses::of(declared);
        strays.retain(|ip| present.iter().any(|(_, address)| address.ip == *ip));
        let (needed, spare): (Vec<_>, Vec<_>) = strays.into_iter().partition(|ip| {
            let is_only = declared.interface.is_none() && interfaces::nearest(&own, *ip).is_none();
            is_only || self.replication_ips.contains(ip)
        });
        let failure = addresses::remove(&spare).err().map(impaired);
        self.history.note(spare.first().copied(), now);
        let kept = needed.first().map(|ip| {
            impaired(format!(
                "{ip} is on this standby, and removing it would cut the host off"
            ))
            .fix("give the host an address of its own in that network")
        });
        failure.or(kept).or_else(|| self.history.report(now))
    }
}

impl History {
    fn note(&mut self, removed: Option<IpAddr>, now: Moment) {
        let (ip, report_time) = match (&*self, removed) {
            (Self::Unchecked, _) => return *self = Self::Clean,
            (_, None) => return,
            // A network manager adds several addresses one after the other.
            (
                Self::Removed {
                    at, report_time, ..
                },
                Some(ip),
            ) if now < at.after(REPORT_TIME) => (ip, *report_time),
            (Self::Removed { at, .. }, Some(ip)) if now < at.after(RETURN_TIME) => {
                (ip, RETURN_TIME)
            }
            (_, Some(ip)) => (ip, REPORT_TIME),
        };
        *self = Self::Removed {
            ip,
            at: now,
            report_time,
        };
    }

    fn report(&self, now: Moment) -> Option<Problem> {
        match self {
            Self::Removed {
                ip,
                at,
                report_time,
            } if now < at.after(*report_time) => Some(
                impaired(format!(
                    "{ip} has appeared on this standby, and was removed"
                ))
                .fix("delete it from the host's network settings"),
            ),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leftover_is_not_reported_and_an_address_that_returns_is_reported_for_longer() {
        let mut history = History::Unchecked;
        for (second, is_found, is_reported) in [
            (0, true, false),
            (1, true, true),
            (2, true, true),
            (40, false, false),
            (100, true, true),
            (600, false, true),
            (800, false, false),
        ] {
            let now = Moment(Duration::from_secs(second));
            history.note(is_found.then_some([192, 0, 2, 10].into()), now);
            assert_eq!(history.report(now).is_some(), is_reported, "{second}");
        }
    }
}
