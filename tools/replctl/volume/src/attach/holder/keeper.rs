//! The holder's decisions, without I/O: which server to ask, when to reconnect, and when to fail
//! the device.

use std::fmt;
use std::time::{Duration, Instant};

use repl_cluster::nbd_client::claim::OpenError;

/// The pause between two status requests to the server that the device uses.
const STATUS_PAUSE: Duration = Duration::from_millis(500);
/// The device's server is suspect if it has not reported a valid lease for this long.
const SUSPECT_AFTER: Duration = Duration::from_millis(750);
/// The pause between two requests to one server while the device needs a connection.
const SEARCH_PAUSE: Duration = Duration::from_millis(50);
/// After an outage of this length, the search slows down to [`STATUS_PAUSE`].
const LONG_OUTAGE: Duration = Duration::from_secs(60);

/// A `repld` that the device may use.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Server {
    /// The one on this host.
    Local,
    /// The one of the named node, over TCP.
    Remote(String),
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Local => f.write_str("the repld on this host"),
            Self::Remote(name) => f.write_str(name),
        }
    }
}

/// A request to a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Job {
    /// Asks for the status, which disturbs nothing.
    Status,
    /// Opens the export with the lease, which closes the earlier connections to that server.
    Open,
}

/// The parts of a server's status that the holder uses.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Sight {
    /// Whether the server is a Primary with a valid lease.
    pub(super) serves: bool,
    /// The size of the volume.
    pub(super) bytes: Option<u64>,
    /// Whether the server has a connection with the device's write lease.
    pub(super) has_connection: bool,
}

/// The holder's next step after an answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Step {
    Nothing,
    /// Open the export on the server that has answered.
    Open,
    /// Fail the device for this reason.
    Fail(String),
}

/// The state of the kernel's connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Wire {
    /// The device does not exist yet.
    New,
    /// An earlier holder made the connection, and this one cannot watch it.
    Unknown,
    /// `nbd-client` made the connection. Only the server's status shows that it lasts.
    Adopted,
    Connected,
    Lost,
}

/// The state that the decisions depend on.
#[derive(Debug)]
pub(super) struct Keeper {
    wire: Wire,
    /// The server of the current or last connection.
    server: Server,
    /// When that server was last known to serve.
    served_at: Instant,
    /// The size of the export on the current or last connection.
    bytes: u64,
    /// Whether the volume is larger than that. Only a new connection can change the device's size.
    is_outgrown: bool,
}

impl Keeper {
    pub(super) fn new(wire: Wire, bytes: u64, now: Instant) -> Self {
        Self {
            wire,
            server: Server::Local,
            served_at: now,
            bytes,
            is_outgrown: false,
        }
    }

    pub(super) fn wire(&self) -> Wire {
        self.wire
    }

    pub(super) fn server(&self) -> &Server {
        &self.server
    }

    /// Whether a connection to another server would replace the current one.
    fn searches(&self, now: Instant) -> bool {
        match self.wire {
            Wire::New | Wire::Adopted => false,
            Wire::Unknown | Wire::Lost => true,
            Wire::Connected => now >= self.served_at + SUSPECT_AFTER,
        }
    }

    /// Returns the next request for a server, or `None` if it is of no interest now.
    pub(super) fn job(&self, server: &Server, now: Instant) -> Option<Job> {
        if *server != self.server {
            return self.searches(now).then_some(Job::Status);
        }
        Some(match self.wire {
            Wire::New => Job::Open,
            Wire::Unknown | Wire::Lost => Job::Open,
            Wire::Connected | Wire::Adopted if self.is_outgrown => Job::Open,
            _ => Job::Status,
        })
    }

    /// Returns the pause between two requests to one server.
    pub(super) fn pause(&self, now: Instant) -> Duration {
        let is_urgent = self.wire == Wire::New || self.searches(now);
        if is_urgent && now < self.served_at + LONG_OUTAGE {
            SEARCH_PAUSE
        } else {
            STATUS_PAUSE
        }
    }

    /// Handles the answer to [`Job::Status`]. `None` means that the server did not answer.
    pub(super) fn seen(&mut self, server: &Server, sight: Option<Sight>, now: Instant) -> Step {
        if self.wire == Wire::Adopted && !sight.is_some_and(|sight| sight.has_connection) {
            // A false alarm is harmless, because a new connection replaces the old one.
            (self.wire, self.served_at) = (Wire::Unknown, now);
        }
        let Some(sight) = sight.filter(|sight| sight.serves) else {
            return Step::Nothing;
        };
        if self.wants(server, now) {
            return Step::Open;
        }
        if *server != self.server {
            return Step::Nothing;
        }
        self.served_at = now;
        self.is_outgrown = sight.bytes > Some(self.bytes);
        if self.is_outgrown {
            Step::Open
        } else {
            Step::Nothing
        }
    }

    /// Whether a new connection to this server is to be given to the kernel.
    pub(super) fn wants(&self, server: &Server, now: Instant) -> bool {
        if *server == self.server {
            return self.job(server, now) == Some(Job::Open);
        }
        self.searches(now)
    }

    /// Handles a failed [`Job::Open`]. Only the device's own server and a serving Primary are ever
    /// opened, so a stale node cannot fail the device.
    pub(super) fn refused(&mut self, server: &Server, error: &OpenError, now: Instant) -> Step {
        if error.is_final() && self.wants(server, now) {
            return Step::Fail(error.to_string());
        }
        self.is_outgrown = false;
        Step::Nothing
    }

    /// Records that the kernel has taken a connection.
    pub(super) fn connected(&mut self, server: Server, bytes: u64, now: Instant) {
        (self.bytes, self.is_outgrown) = (bytes, false);
        (self.wire, self.server, self.served_at) = (Wire::Connected, server, now);
    }

    /// Records that the connection has ended.
    pub(super) fn lost(&mut self, now: Instant) {
        if matches!(self.wire, Wire::Connected | Wire::Adopted) {
            (self.wire, self.served_at) = (Wire::Lost, now);
        }
    }
}

#[cfg(test)]
mod tests;
