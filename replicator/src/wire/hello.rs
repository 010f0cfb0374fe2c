//! The handshake between nodes: one fixed-size hello in each direction, before any state changes.
//!
//! The node that dialled sends first. The other node checks that hello, and replies with its own
//! hello or with a refusal that gives the reason. Frames follow once each node has checked the
//! other. `docs/internals/format.md` gives the byte layout.

use crate::layout::{Field, Place};
use crate::meta::config::Name;
use crate::wire::numbers::NodeList;

/// The version of the protocol between nodes.
pub const WIRE_VERSION: u16 = 3;

/// The highest feature level that this version supports. A level stands for the frames and record
/// kinds that were added after the first release.
///
/// The hello carries the level in bytes that the first release ignores. A newer frame is sent only
/// to nodes that support its level. A newer record is created only once the resource has its level
/// ([`ClusterConfig::level`](crate::meta::config::ClusterConfig)).
///
/// Level 2 adds write leases and reservations. A node of level 3 can use a witness that only
/// listens. Level 4 adds the messages about votes that must not count, and a claim may name a
/// committed record. Level 5 adds bookmarks and rewinds. Level 6 lets the only member continue
/// without votes. From level 7 on, commands may write config keys that older versions refuse.
/// Level 8 lets the two rings of an undo file share their data.
pub const FEATURE_LEVEL: u16 = 8;

/// The lowest feature level of a peer, and of a resource that this version serves (M9).
pub const LEVEL_MIN: u16 = 8;

/// The size of a hello in bytes.
pub const HELLO_BYTES: usize = 512;

/// The most bytes of a refusal's reason.
pub const REASON_BYTES_MAX: usize = 254;

/// The reason for a refusal, truncated to fit.
pub type Reason = arrayvec::ArrayString<REASON_BYTES_MAX>;

const MAGIC: u64 = 0x4f4c_4c45_484c_5052; // "RPLHELLO"
const VERSION_AT: usize = 8;
const CHECKSUM_AT: usize = HELLO_BYTES - 4;

/// A node's first message. It names the resource, the sender and the intended receiver.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Hello {
    /// The sender's protocol version.
    pub version: u16,
    /// The sender's feature level.
    pub level: u16,
    /// Whether the sender can encrypt the connection. If both nodes can, they repeat their hellos
    /// inside the encrypted connection, and only the repeated hellos count.
    pub encrypts: bool,
    /// A digest of the config settings that both nodes must share.
    pub digest: [u8; 16],
    /// The resource's name.
    pub resource: Name,
    /// The sender's name.
    pub from: Name,
    /// The intended receiver's name.
    pub to: Name,
    /// The nodes in the sender's config. If both hellos have this list, the two configs may list
    /// different nodes.
    pub nodes: NodeList,
    /// The reason, if this hello is a refusal.
    pub refusal: Option<Reason>,
}

layout!(Hello: 512 {
    version: VERSION_AT,
    level: 11,
    encrypts: 13,
    digest: 16,
    resource: 32,
    from: 96,
    to: 160,
    refusal: RefusalAt,
    nodes: 480,
});

/// The place of a hello's refusal flag and reason.
struct RefusalAt;

impl RefusalAt {
    const KIND: usize = 10;
    const LENGTH: usize = 224;
    const TEXT: usize = 226;
}

impl Place<Option<Reason>> for RefusalAt {
    fn put(&self, refusal: &Option<Reason>, out: &mut [u8]) {
        Self::KIND.put(&refusal.is_some(), out);
        let reason = refusal.unwrap_or_default();
        let length = u16::try_from(reason.len()).expect("at most 254 bytes");
        Self::LENGTH.put(&length, out);
        out[Self::TEXT..][..reason.len()].copy_from_slice(reason.as_bytes());
    }

    /// Rejects a reason with control characters, because the reason is shown to users.
    fn get(&self, bytes: &[u8]) -> Option<Option<Reason>> {
        match bytes.get(Self::KIND)? {
            0 => return Some(None),
            1 => {}
            _ => return None,
        }
        let length: u16 = Self::LENGTH.get(bytes)?;
        let text = bytes.get(Self::TEXT..)?.get(..usize::from(length))?;
        let reason = Reason::from(std::str::from_utf8(text).ok()?).ok()?;
        (!reason.chars().any(char::is_control)).then_some(Some(reason))
    }
}

/// Why a hello is not accepted.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum HelloError {
    /// The magic number is wrong.
    #[error("the other end is not a repld node; check the addresses in the config")]
    NotAHello,
    /// The hello was damaged in transit.
    #[error("the peer's hello was damaged in transit; check the network between the nodes")]
    Checksum,
    /// The named field is invalid.
    #[error("the peer's hello has a bad {0}; run the same version on all nodes")]
    Field(&'static str),
    /// The peer uses another protocol version.
    #[error(
        "the peer speaks protocol version {0}, this node {WIRE_VERSION}; install compatible \
         versions on all nodes"
    )]
    Version(u16),
    /// The peer's feature level is lower than the resource's, or than [`LEVEL_MIN`].
    #[error(
        "node \"{0}\" runs an older version than this node or the resource needs; install the \
         current version there"
    )]
    TooOld(String),
    /// The peer belongs to another resource.
    #[error(
        "the peer is a node of resource \"{theirs}\", but this is \"{ours}\"; correct the \
         addresses in the config"
    )]
    Resource {
        /// The resource in the peer's hello.
        theirs: String,
        /// This node's resource.
        ours: String,
    },
    /// The hello comes from an unexpected node.
    #[error(
        "node \"{theirs}\" answered at the address of \"{ours}\"; correct the addresses in the config"
    )]
    From {
        /// The sender in the peer's hello.
        theirs: String,
        /// The expected sender.
        ours: String,
    },
    /// The hello is addressed to another node.
    #[error(
        "the peer tried to reach node \"{theirs}\", but this is \"{ours}\"; correct the \
         addresses in its config"
    )]
    To {
        /// The receiver in the peer's hello.
        theirs: String,
        /// This node's name.
        ours: String,
    },
    /// The peer's config is incompatible.
    #[error(
        "the peer's config has different nodes, roles or addresses; use the same file on all \
         nodes"
    )]
    Digest,
    /// The peer refused the connection.
    #[error("the peer refused: {0}")]
    Refused(String),
}

impl Hello {
    /// Turns this hello into a refusal with the given reason. It is the reply to an unacceptable
    /// hello, or to bytes that are no hello.
    #[must_use]
    pub fn refuse(self, reason: &str) -> Self {
        let mut fitting = Reason::new();
        let end = reason.floor_char_boundary(REASON_BYTES_MAX);
        fitting.push_str(&reason[..end]);
        Self {
            refusal: Some(fitting),
            // Without a node list, the peer compares the digests, and can report that the configs
            // differ.
            nodes: NodeList::default(),
            ..self
        }
    }

    /// Encodes the hello.
    #[must_use]
    pub fn encode(&self) -> [u8; HELLO_BYTES] {
        let mut bytes = [0; HELLO_BYTES];
        0usize.put(&MAGIC, &mut bytes);
        self.write(&mut bytes);
        let checksum = crc32fast::hash(&bytes[..CHECKSUM_AT]);
        CHECKSUM_AT.put(&checksum, &mut bytes);
        bytes
    }

    /// Decodes a hello, without checking whether it is acceptable.
    ///
    /// # Errors
    /// If the bytes are not a valid hello. Another protocol version is reported as such, whatever
    /// the other fields hold.
    pub fn decode(bytes: &[u8; HELLO_BYTES]) -> Result<Self, HelloError> {
        if 0usize.get(bytes) != Some(MAGIC) {
            return Err(HelloError::NotAHello);
        }
        if CHECKSUM_AT.get(bytes) != Some(crc32fast::hash(&bytes[..CHECKSUM_AT])) {
            return Err(HelloError::Checksum);
        }
        let version = u16::from_le_bytes([bytes[VERSION_AT], bytes[VERSION_AT + 1]]);
        if version != WIRE_VERSION {
            return Err(HelloError::Version(version));
        }
        Self::read(bytes).ok_or_else(|| HelloError::Field(bad_field(bytes)))
    }

    /// Checks this hello against the `expected` one. The version, resource, sender and receiver
    /// must match, the configs must be compatible, and the feature level must not be lower.
    ///
    /// # Errors
    /// The first mismatch, with advice, or the peer's own refusal.
    pub fn check(&self, expected: &Self) -> Result<(), HelloError> {
        if let Some(reason) = self.refusal {
            return Err(HelloError::Refused(reason.to_string()));
        }
        if self.version != expected.version {
            return Err(HelloError::Version(self.version));
        }
        let differs = |theirs: Name, ours: Name| {
            (theirs != ours).then(|| (theirs.to_string(), ours.to_string()))
        };
        if let Some((theirs, ours)) = differs(self.resource, expected.resource) {
            return Err(HelloError::Resource { theirs, ours });
        }
        if let Some((theirs, ours)) = differs(self.to, expected.to) {
            return Err(HelloError::To { theirs, ours });
        }
        if let Some((theirs, ours)) = differs(self.from, expected.from) {
            return Err(HelloError::From { theirs, ours });
        }
        if self.digest != expected.digest && expected.nodes.translate(&self.nodes).is_none() {
            return Err(HelloError::Digest);
        }
        if self.level < expected.level {
            return Err(HelloError::TooOld(self.from.to_string()));
        }
        Ok(())
    }
}

/// Returns the name of the invalid field in a hello that failed to decode.
fn bad_field(bytes: &[u8]) -> &'static str {
    if RefusalAt.get(bytes).is_none() {
        return if bytes[RefusalAt::KIND] > 1 {
            "kind"
        } else {
            "reason"
        };
    }
    let names = [(32, "resource"), (96, "sender")];
    let is_bad = |at: usize| Place::<Name>::get(&at, bytes).is_none();
    let bad = names.iter().find(|(at, _)| is_bad(*at));
    bad.map_or("receiver", |(_, name)| name)
}

#[cfg(test)]
mod tests;
