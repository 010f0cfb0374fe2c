//! Each restart and move is reported by the host on which the service returns (A13).

use supervisor::{Remedy, Route};

use crate::service::host::status::answers;
use crate::service::host::units::UNITS;
use crate::service::host::{Host, nanos};
use crate::world::{Cluster, SECOND};

/// All supervisors have noticed a service that has worked for this long.
const NOTICED_NS: u64 = 6 * SECOND;

/// The identity of a service's processes.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Processes {
    host: usize,
    began: u64,
    invocations: [u64; UNITS.len()],
}

#[derive(Default)]
pub(super) struct Reports {
    /// The processes that work while all hosts are in contact, and since when.
    current: Option<(Processes, u64)>,
    /// The last processes that all supervisors have noticed, and until when that lasted.
    known: Option<(Processes, u64)>,
}

impl Reports {
    pub(super) fn check(&mut self, c: &Cluster, hosts: &[Host]) {
        let now = c.now;
        let working = hosts.iter().find_map(|host| {
            let (instance, me) = (host.working(c)?, host.cx.me);
            // An outage lasts until the address has come too.
            if let Some((Route::Elsewhere, _)) = host.driver.as_ref()?.machine.report().routing {
                return None;
            }
            let watches = |other: &Host| other.is_supervised(now) && answers(c, me, other.cx.me);
            let invocations = instance.units.all.map(|unit| unit.invocation);
            (hosts.iter().all(watches) && now >= host.cx.troubles.no_systemd).then_some(Processes {
                host: me,
                began: instance.began,
                invocations,
            })
        });
        let same = self
            .current
            .filter(|(processes, _)| Some(*processes) == working);
        self.current = same.or(working.map(|processes| (processes, now)));
        let Some((new, _)) = self.current.filter(|(_, since)| now >= since + NOTICED_NS) else {
            return;
        };
        let Some((old, until)) = self
            .known
            .replace((new, now))
            .filter(|(old, _)| *old != new)
        else {
            return;
        };
        let host = &hosts[new.host];
        // A supervisor that has started since knows nothing of the earlier processes.
        let Some(driver) = host
            .driver
            .as_ref()
            .filter(|driver| driver.began + NOTICED_NS <= until)
        else {
            return;
        };
        let is_reported = driver.machine.report().outages.iter().any(|outage| {
            let ended = host.cx.global(c, outage.ended);
            let fits = match outage.remedy {
                Remedy::Continued => false,
                Remedy::Restarted(_) => old.host == new.host,
                Remedy::MovedFrom(_) => old.began != new.began,
            };
            let began = ended.saturating_sub(nanos(outage.length));
            let has_length = began + NOTICED_NS >= until
                && (old.began == new.began || began <= new.began + SECOND);
            fits && ended > until && has_length && !outage.cause.is_empty()
        });
        assert!(
            is_reported,
            "A13: host {} does not report the outage",
            new.host
        );
    }
}
