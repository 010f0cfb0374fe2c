//! The catalogue of reason codes: everything that operators read about a fault.
//!
//! - [`Code`] lists the codes. `status`, `check`, the metrics and `[notify]` all use them.
//! - [`Code::entry`] is a code's section of `docs/reference/messages.md`.
//! - [`faults`] and [`load`] have the text and the advice of each finding of the daemon.
//! - [`Status::codes`] gives the core's states their codes.
//!
//! To add a code, add it below and give it a section at the same position in the manual.

pub mod backups;
pub mod faults;
pub mod load;
pub mod mounts;
pub mod next_steps;
pub mod page;
pub mod paths;
pub(crate) mod points;
pub mod rewinds;
#[cfg(test)]
mod tests;

use replicator::status::ailment::Ailment;

use super::{Connection, Diagnosis, DiskState, Status, Suspended};
use crate::config::Config;

/// Defines [`Code`] from pairs of a variant and its name.
macro_rules! codes {
    ($($(#[$attribute:meta])* $code:ident $name:literal,)*) => {
        /// The code of a fault that needs an operator.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Code {
            $(#[doc = concat!("See `", $name, "` in `docs/reference/messages.md`.")] $(#[$attribute])* $code),*
        }

        impl Code {
            /// All codes, in the order of the manual.
            pub const ALL: &[Self] = &[$(Self::$code),*];

            /// Returns the name that operators and scripts see. It never changes.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$code => $name),*
                }
            }
        }
    };
}

codes! {
    NodeDown "node-down",
    NoPrimary "no-primary",
    SplitBrain "split-brain",
    Conflict "conflict",
    NotAdmitted "not-admitted",
    Fenced "fenced",
    NodeFault "node-fault",
    NoQuorum "no-quorum",
    Outdated "outdated",
    NoRoom "no-room",
    Inconsistent "inconsistent",
    WrongStore "wrong-store",
    DiskFailed "disk-failed",
    JournalFull "journal-full",
    LostBlocks "lost-blocks",
    Standalone "standalone",
    HostsLost "hosts-lost",
    VoteWithheld "vote-withheld",
    WitnessCopied "witness-copied",
    HostCopied "host-copied",
    WitnessAhead "witness-ahead",
    StaleConfig "stale-config",
    DiskHangs "disk-hangs",
    DiskFull "disk-full",
    VolumeFull "volume-full",
    PathLost "path-lost",
    BadPath "bad-path",
    NoSparePath "no-spare-path",
    SlowLink "slow-link",
    SlowWrites "slow-writes",
    UndoFailed "undo-failed",
    UndoKept "undo-kept",
    UndoRoom "undo-room",
    UndoClock "undo-clock",
    UndoLostBlocks "undo-lost-blocks",
    WitnessDisk "witness-disk",
    FilesGone "files-gone",
    DamagedBlocks "damaged-blocks",
    NotInConfig "not-in-config",
    DrbdMove "drbd-move",
    Unprotected "unprotected",
    NoRestart "no-restart",
    StoreMounted "store-mounted",
    DeadMount "dead-mount",
    ///
    BrokenMount "broken-mount",
    MountWaits "mount-waits",
    NoHolder "no-holder",
    SocketLost "socket-lost",
    ServiceDown "service-down",
    ServiceSilenced "service-silenced",
    ServiceImpaired "service-impaired",
    NotReplicated "not-replicated",
    NotOffered "not-offered",
    ///
    LastChoice "last-choice",
    ServedCertificate "served-certificate",
    ServiceUnfit "service-unfit",
    AddressNotRouted "address-not-routed",
    NoProviderAccess "no-provider-access",
    ServiceFailed "service-failed",
    NoAutoFailover "no-auto-failover",
    Maintenance "maintenance",
    ServiceStopped "service-stopped",
    Rewinding "rewinding",
    NoGateway "no-gateway",
    NoNetwork "no-network",
    NotifyFailed "notify-failed",
    BackupFailed "backup-failed",
    BackupDamaged "backup-damaged",
    BackupStorage "backup-storage",
    BackupOverdue "backup-overdue",
    Restore "restore",
    NoUndo "no-undo",
    NoBackup "no-backup",
    Stopping "stopping",
    Held "held",
    NoAnswer "no-answer",
    OtherSettings "other-settings",
    NotCompared "not-compared",
    NotCarried "not-carried",
    MissingFile "missing-file",
    OldCopy "old-copy",
    UnusedEdit "unused-edit",
    OtherServer "other-server",
    RiskySetting "risky-setting",
    RiskyHost "risky-host",
    NoTls "no-tls",
    NoSecret "no-secret",
    BadCertificate "bad-certificate",
    CertificateEnds "certificate-ends",
    OpenSecret "open-secret",
    BadDirectory "bad-directory",
    FileSystem "file-system",
    LittleSpace "little-space",
    ThinPool "thin-pool",
    NotMounted "not-mounted",
    WrongNode "wrong-node",
    DamagedMeta "damaged-meta",
    WrongJournal "wrong-journal",
    Unreadable "unreadable",
    BadFile "bad-file",
    NotBlank "not-blank",
    TooSmall "too-small",
    InUse "in-use",
    LateWrites "late-writes",
    NoIoUring "no-io-uring",
    LittleMemory "little-memory",
    NotLocked "not-locked",
    FewFiles "few-files",
    JournalSize "journal-size",
    Sandbox "sandbox",
    NoProgram "no-program",
    NoWatchdog "no-watchdog",
    NoSystemd "no-systemd",
    BadAddress "bad-address",
    Unreachable "unreachable",
    Refused "refused",
    OtherVolumes "other-volumes",
    NotConnected "not-connected",
    LostPackets "lost-packets",
    PartlyEncrypted "partly-encrypted",
    UpdateStep "update-step",
    ///
    ExposedStore "exposed-store",
    ///
    PacemakerBlocks "pacemaker-blocks",
    ///
    PacemakerUnknown "pacemaker-unknown",
    ///
    PacemakerSetting "pacemaker-setting",
    ///
    NoAlerts "no-alerts",
}

impl Code {
    /// Returns the code with this name. A later version may report names that this one lacks.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|code| code.name() == name)
    }

    /// Returns the code's entry in the manual, as Markdown: the cause, the effect on the data, and
    /// the action to take.
    #[must_use]
    pub fn entry(self) -> &'static str {
        let entry = entries().find(|(name, _)| *name == self.name());
        entry.map_or("", |(_, text)| text)
    }
}

/// Returns the heading and the text of each section of the manual's page.
fn entries() -> impl Iterator<Item = (&'static str, &'static str)> {
    let sections = page::text().split("\n## ").skip(1);
    sections.filter_map(|section| section.split_once('\n'))
}

impl Status {
    /// Returns the codes of the node's state, worst first, followed by those of its findings.
    #[must_use]
    pub fn codes(&self, config: &Config) -> Vec<Code> {
        // A conflict closes the node's connections, so its other states are only effects.
        let ailment = self.diagnosis.as_ref().and_then(Diagnosis::ailment);
        let mut codes = match ailment {
            Some(Ailment::Conflict) => vec![Code::Conflict],
            _ => state_codes(self, config),
        };
        let unlisted = (!self.unlisted_nodes.is_empty()).then_some(Code::NotInConfig);
        for code in self
            .findings
            .iter()
            .filter(|finding| finding.later_code.is_none())
            .map(|finding| finding.code)
            .chain(unlisted)
        {
            if !codes.contains(&code) {
                codes.push(code);
            }
        }
        codes
    }
}

/// Returns the codes that follow from the state of the replication, worst first.
fn state_codes(status: &Status, config: &Config) -> Vec<Code> {
    let has_disk = |state| status.volumes.iter().any(|v| v.disk_state == state);
    let has_foreign_store = status.strange_stores == Some(true);
    let journal = (status.limits.journal.used, status.limits.journal.size);
    // Write-back normally empties the journal long before it is seven eighths full.
    let is_full = matches!(journal, (Some(used), Some(size)) if size > 0 && used >= size / 8 * 7);
    let actual = status.volumes.iter().map(|v| (&v.name, v.size));
    let listed = config.volumes.iter().map(|v| (&v.name, v.size_bytes));
    // A witness has no volumes to compare.
    let is_stale = !status.volumes.is_empty() && !actual.eq(listed);
    let mut peers = status.peers.iter();
    let is_standalone = peers.any(|p| p.connection == Connection::StandAlone);
    let is_inconsistent = has_disk(DiskState::Inconsistent) && !has_foreign_store;
    let codes = [
        // A node with a failed disk closes its connections, so its lost quorum is only an effect.
        (Code::DiskFailed, has_disk(DiskState::Failed)),
        (Code::NoQuorum, status.quorum == Some(false)),
        (Code::WrongStore, has_foreign_store),
        (Code::Inconsistent, is_inconsistent),
        (Code::LostBlocks, status.integrity.lost_blocks > Some(0)),
        (Code::Standalone, is_standalone),
        (Code::Outdated, has_disk(DiskState::Outdated)),
        (Code::NoRoom, status.resync_lacks_room == Some(true)),
        (Code::JournalFull, is_full),
        (Code::Held, status.suspended == Suspended::User),
        (Code::StaleConfig, is_stale),
    ];
    let applying = codes.into_iter().filter(|(_, applies)| *applies);
    applying.map(|(code, _)| code).collect()
}
