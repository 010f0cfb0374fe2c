//! Bugs that a test can switch on, one at a time, to prove that the simulator finds them.
//!
//! Without the feature `planted`, the macro is the constant `false`, so the build contains no bug.

/// Whether this bug is switched on.
#[cfg(not(feature = "planted"))]
macro_rules! planted {
    ($bug:ident) => {
        false
    };
}

/// Whether this bug is switched on.
#[cfg(feature = "planted")]
macro_rules! planted {
    ($bug:ident) => {
        $crate::planted::PLANTED.get() == Some($crate::Bug::$bug)
    };
}

#[cfg(feature = "planted")]
macro_rules! bugs {
    ($($(#[$idea:meta])+ $bug:ident breaks $rule:literal,)+) => {
        /// A planted bug. Each variant describes the wrong behaviour.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Bug {
            $($(#[$idea])+ $bug,)+
        }

        impl Bug {
            /// All bugs, each with the rule that it breaks.
            pub const ALL: &[(Self, &str)] = &[$((Self::$bug, $rule),)+];
        }
    };
}

#[cfg(feature = "planted")]
bugs! {
    /// The service starts as soon as the promotion is requested.
    StartDuringPromotion breaks "A1",
    /// A `unit` or `command` runs for as long as the node is Primary.
    CommandIgnoresLease breaks "A2",
    /// A service that cannot be silenced is not killed.
    UnsilencedSurvives breaks "A3",
    /// The silencer and the filter get one more lease.
    SilencerIsLate breaks "A3",
    /// A silenced service continues without its claims.
    ClaimsUnchecked breaks "A4",
    /// A discarded service is killed before its devices fail.
    KillBeforeDevices breaks "A5",
    /// A silenced service outlives another node's term.
    OtherTermIgnored breaks "A5",
    /// The exit of `repld` is reported while the service still exists.
    ExitReportedEarly breaks "A6",
    /// A node with a silenced service waits for its turn after an exit of `repld`.
    NoReturn breaks "A7",
    /// A node that was cut off too does not wait for the Primary.
    NoWaitAfterOutage breaks "A8",
    /// A unit that calls do not need can end the whole service.
    EveryUnitEssential breaks "A9",
    /// A silent server gets no more time than a frozen one.
    SilenceIsDeath breaks "A10",
    /// Units are restarted while the address is missing.
    RestartWithoutAddress breaks "A11",
    /// The service moves to a host that lacks the gateway too.
    MoveToEqualHost breaks "A12",
    /// An outage that a move has ended is not reported.
    MoveNotReported breaks "A13",
    /// A silenced service keeps taking the provider's address.
    TakeWithoutLease breaks "A14",
    /// An address that a late request has moved is not taken again.
    TakenOnlyOnce breaks "A15",
    /// A service is stopped when the provider does not answer.
    UnknownStopsService breaks "A15",
    /// The report hides that the address is elsewhere.
    ElsewhereNotReported breaks "A16",
    /// A standby tests its access only at its start.
    AccessTestedOnce breaks "A17",
    /// The target of a move relies on an old test.
    MoveWithoutTest breaks "A17",
    /// The service moves to a host that has lost the same network.
    MoveForSharedLoss breaks "A20",
    /// The service moves to a host that has lost another network.
    MoveTradesNetworks breaks "A20",
    /// A move for another network than the phones' does not wait for the calls.
    NetworkEndsCalls breaks "A20",
}

#[cfg(feature = "planted")]
thread_local! {
    pub(crate) static PLANTED: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
}

/// Switches `bug` on for all supervisors of this thread, replacing the previous bug.
#[cfg(feature = "planted")]
pub fn plant(bug: Option<Bug>) {
    PLANTED.set(bug);
}
