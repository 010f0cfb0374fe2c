//! Items that only the crates of this workspace need. Nothing here is an interface: any version may
//! change or remove it. The same holds for the hidden fields and methods that have to stay beside a
//! released item.

pub use crate::event::Event;
pub use crate::meta::cautions::{
    Cautions, Distrust, DistrustReason, HistoryTag, KnownFork, WitnessTag,
};
pub use crate::status::ailment::Ailment;
pub use crate::view::votes::{Votes, WitnessAhead};
pub use crate::wire::frame::vote::{Presence, Session, Stance, VoteNote};
