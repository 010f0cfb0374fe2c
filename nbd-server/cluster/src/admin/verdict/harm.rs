//! The one table of the findings that each verb accepts.

use crate::admin::Problem;
use crate::admin::{Code, Severity};

/// The effect of a finding on the service, if its host has to run that.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Harm {
    /// The finding is a notice, such as a fact that cannot be compared.
    Unknown,
    /// The service would run without alerts, backups, or an edit or a renewal that it lacks now too.
    Unattended,
    /// The service would start, but may work differently, or has done so in its last run there.
    Drift,
    /// The host lacks a network beside that of the phones. [`Self::NoAddress`] applies too, unless
    /// the active host also lacks it.
    NoNetwork,
    /// The fault needs a repair, but does not keep the service from running.
    Aside,
    /// The host has yet to test its access to the provider. A move waits for that.
    Untested,
    /// The service has failed there. A move is the operator's way to try the host again.
    FailedBefore,
    /// The host has a probe or an address that is not known to work, or lacks the call recovery. Each
    /// can end the calls.
    Unproven,
    /// The host has a fault such as a full disk.
    HostFault,
    /// The host's release of the database needs a clean stop, and the service could not move back.
    OneWay,
    /// The host has an older database, and only it can open the files that a failover has brought here.
    WayBack,
    /// The host's release of the database cannot open the files.
    NoData,
    /// The service would start without an address or a network that it has now.
    NoAddress,
    /// The service would start, but the provider would not route its address there.
    NoRoute,
    /// The service would not start, or would start on old files.
    NoStart,
}

/// A verb's answer to a finding on the host that would get the service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Answer {
    Accepts,
    Warns,
    /// Refuses unless the service has the same fault now, or runs nowhere.
    RefusesIfNew,
    /// Refuses unless the service is down, and so has nothing to lose.
    RefusesIfUp,
    /// Refuses unless the service is down or stopped.
    RefusesIfRuns,
    Refuses,
}

/// One row of the table.
pub(crate) struct Answers {
    /// `can-stop` and `restart`, and the verdict's promise that another host can take over.
    pub(crate) stop: Answer,
    /// `move`, and each move of `drill`.
    pub(crate) moving: Answer,
    /// `drill`, once the service runs on the host.
    pub(crate) drill: Answer,
    /// Among hosts with equal logs, the one with the smallest number is promoted first.
    pub(crate) handicap: u8,
}

impl Harm {
    pub(crate) const fn answers(self) -> Answers {
        use Answer::{Accepts, Refuses, RefusesIfNew, RefusesIfRuns, RefusesIfUp, Warns};
        #[rustfmt::skip]
        let (stop, moving, drill, handicap) = match self {
            Self::Unknown      => (Accepts, Accepts,       Warns,   0),
            Self::Unattended   => (Accepts, Accepts,       Warns,   0),
            Self::Drift        => (Warns,   Warns,         Warns,   1),
            Self::NoNetwork    => (Accepts, Accepts,       Warns,   0),
            Self::Aside        => (Accepts, Accepts,       Refuses, 0),
            Self::Untested     => (Refuses, Accepts,       Warns,   0),
            Self::FailedBefore => (Refuses, Accepts,       Refuses, 1),
            Self::Unproven     => (Warns,   RefusesIfRuns, Refuses, 1),
            Self::HostFault    => (Refuses, RefusesIfNew,  Refuses, 2),
            Self::OneWay       => (Refuses, RefusesIfUp,   Refuses, 2),
            Self::WayBack      => (Refuses, Warns,         Refuses, 2),
            Self::NoData       => (Refuses, RefusesIfRuns, Refuses, 2),
            Self::NoAddress    => (Refuses, RefusesIfRuns, Refuses, 2),
            Self::NoRoute      => (Refuses, RefusesIfUp,   Refuses, 2),
            Self::NoStart      => (Refuses, Refuses,       Refuses, 2),
        };
        Answers {
            stop,
            moving,
            drill,
            handicap,
        }
    }

    /// Whether the host cannot be counted on to take over.
    pub(crate) fn is_grave(self) -> bool {
        self.answers().stop == Answer::Refuses
    }

    /// Rates a finding that a node reports about itself. An unknown code counts as a fault of the
    /// host unless it is marked as harmless, so a new code needs no change here.
    pub(crate) fn of(finding: &Problem) -> Self {
        match (finding.code, finding.severity) {
            // The grace period delays only the alert.
            (Code::NoAutoFailover, _) => Self::NoStart,
            (Code::NoProviderAccess, Severity::Notice) => Self::Untested,
            (Code::NoProviderAccess, _) => Self::NoRoute,
            (_, Severity::Notice) => Self::Unknown,
            (Code::NoNetwork, _) => Self::NoNetwork,
            _ if finding.spares_service => Self::Aside,
            (Code::CertificateEnds | Code::NotInConfig | Code::NoRestart, _) => Self::Aside,
            (Code::ServiceUnfit | Code::Maintenance, _) => Self::NoStart,
            (Code::ServiceFailed, _) => Self::FailedBefore,
            _ => Self::HostFault,
        }
    }
}
