//! Decides who is Primary and who counts: rules T1 to T7, L2, O1 to O3, M1 to M7, F0 to F3,
//! D2 to D6, and X1 to X3.

pub(super) mod ballots;
pub(super) mod confirmation;
pub(super) mod contact;
pub(super) mod departure;
pub(super) mod distrust;
pub(super) mod exemption;
pub(super) mod forks;
pub(super) mod identity;
pub(super) mod membership;
pub(super) mod primary_tracker;
pub(super) mod relief;
pub(super) mod reservation;
pub(super) mod voter;
pub(super) mod witness;
