//! The grounds on which an NBD client is served.
//!
//! The control thread decides from a snapshot, which may be out of date. So the grounds travel with
//! the connection, and the data thread checks them again.

use replicator::types::VolumeId;
use replicator::view::View;

use super::client_id::ClientId;

/// Why the control thread has accepted a client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Admission {
    /// The client has no claim.
    Plain {
        /// The export that the client chose.
        volume: VolumeId,
        /// The early start that the client belongs to.
        start: Option<EarlyStart>,
        /// The client, or `None` if W5 does not apply: the config lets all clients write, or none.
        client: Option<ClientId>,
    },
    /// The client's claim was accepted, and has opened this writer.
    Writer(Opening),
}

/// Identifies a writer from its opening until its socket reaches the data thread. The control
/// thread chooses it, so that it can abandon a writer without having seen the answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Opening(pub u64);

/// The early phase for which a client's command was started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EarlyStart {
    /// When the phase began, in milliseconds since the boot.
    pub since_ms: u64,
}

impl EarlyStart {
    /// Whether this start's phase is still running or was committed.
    pub fn is_current(self, view: &View) -> bool {
        view.early
            .is_some_and(|early| early.since.0 / 1_000_000 == self.since_ms)
    }
}

/// Whether a client may open an export. A client of an early start is only served in its own phase
/// and in the term that committed that phase. All other clients need a Primary that serves.
pub fn may_serve(view: &View, start: Option<EarlyStart>) -> bool {
    match start {
        Some(start) => start.is_current(view) && (view.serves_early() || view.serving),
        None => view.serving,
    }
}

#[cfg(test)]
mod tests {
    use replicator::types::Time;
    use replicator::view::EarlyView;

    use super::*;

    #[test]
    fn a_start_is_served_in_its_own_phase_only_and_other_clients_on_a_primary_only() {
        let start = Some(EarlyStart { since_ms: 7 });
        // Columns: the phase and whether it is committed, whether the node serves, whether the
        // early client is served, and whether an ordinary client is served.
        for (early, serving, own, other) in [
            (None, false, false, false),
            (Some((7, false)), false, true, false),
            (Some((7, true)), true, true, true),
            (Some((7, true)), false, false, false),
            (Some((8, false)), false, false, false),
            (Some((8, true)), true, false, true),
            (None, true, false, true),
        ] {
            let early = early.map(|(ms, committed): (u64, bool)| EarlyView {
                since: Time(ms * 1_000_000 + 5),
                committed,
            });
            let view = View {
                early,
                serving,
                ..View::default()
            };
            let served = (may_serve(&view, start), may_serve(&view, None));
            assert_eq!(served, (own, other), "{early:?}, serving: {serving}");
        }
    }
}
