//! Items that only the crates of this workspace need. Nothing here is an interface: any version may
//! change or remove it. The same holds for the hidden fields and methods that have to stay beside a
//! released item.

pub use crate::event::{Event, Stall};
pub use crate::meta::cautions::{
    Cautions, Distrust, DistrustReason, HistoryTag, KnownFork, WitnessTag,
};
pub use crate::status::ailment::Ailment;
pub use crate::store::sums::lacking::lacks_sums;
pub use crate::view::contact::MajorityContact;
pub use crate::view::votes::{LastHost, Share, Votes, WitnessAhead};
pub use crate::wire::frame::codec::{SHORT_BATCH_LEVEL, encode_short};
pub use crate::wire::frame::vote::EXEMPTION_LEVEL;
pub use crate::wire::frame::vote::{Presence, Session, Stance, VoteNote};

/// The undo file, points and bookmarks.
pub mod undo {
    pub use crate::disk::RESERVED_BLOCKS;
    pub use crate::journal::batch::labels::{bookmark_of, time_of};
    pub use crate::meta::bookmark::*;
    pub use crate::undo::catalogue::{Catalogue, PointError, Tables};
    pub use crate::undo::chunk::SHARING_LEVEL;
    pub use crate::undo::contents::Contents;
    pub use crate::undo::driver::*;
    pub use crate::undo::files::{FileRead, NodeFile, NodeFiles};
    pub use crate::undo::geometry::{FILE_BYTES_MIN, RingId, survivable_bytes};
    pub use crate::undo::image::{Image, Stretch};
    pub use crate::undo::point::{CLOSE_MS, Point};
}
