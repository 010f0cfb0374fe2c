//! The durable form of a reservation (protocol R2).

use crate::reservation::RESERVATION_MS_MAX;

/// A reservation as a voter stores it. It has no point in time, because the clock does not survive
/// a reboot: a voter counts the entire duration from its own start.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StoredReservation {
    /// The CRC32 of the holder's name.
    pub holder_crc: u32,
    /// The length in milliseconds.
    pub duration_ms: u32,
}

layout!(StoredReservation: 8 { holder_crc: 0, duration_ms: 4 } if is_valid);

impl StoredReservation {
    /// Creates the reservation of the node `holder`.
    #[must_use]
    pub fn new(holder: &str, duration_ms: u32) -> Self {
        Self {
            holder_crc: crc32fast::hash(holder.as_bytes()),
            duration_ms,
        }
    }

    /// Returns whether the node `name` is the holder.
    #[must_use]
    pub fn is_of(&self, name: &str) -> bool {
        self.holder_crc == crc32fast::hash(name.as_bytes())
    }

    fn is_valid(&self) -> bool {
        self.duration_ms <= RESERVATION_MS_MAX
    }
}
