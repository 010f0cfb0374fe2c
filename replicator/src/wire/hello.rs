//! The first thing on a connection between nodes: one frame of fixed size each way, before a byte of state changes.
//!
//! The node that dialled speaks first. The other one checks what it heard and answers with its own hello, or with a
//! refusal that carries the reason; then both have checked the other, and frames follow.
//! What each byte means is in `docs/internals/format.md`.

use crate::layout::{Field, Place};
use crate::meta::config::Name;
use crate::wire::numbers::NodeList;

/// The version of everything that nodes say to each other.
pub const WIRE_VERSION: u16 = 3;

/// What this version knows beyond the first release: frames and kinds of records that came since. It is said in bytes that the first
/// release ignores. A frame of a higher level goes only to nodes that know it; records of one are made once the resource has it
/// ([`ClusterConfig::level`](crate::meta::config::ClusterConfig)).
pub const FEATURE_LEVEL: u16 = 1;

/// Bytes of a hello.
pub const HELLO_BYTES: usize = 512;

/// The most bytes of a refusal's reason.
pub const REASON_BYTES_MAX: usize = 254;

/// Why a connection was refused, cut to what fits.
pub type Reason = arrayvec::ArrayString<REASON_BYTES_MAX>;

const MAGIC: u64 = 0x4f4c_4c45_484c_5052; // "RPLHELLO"
const VERSION_AT: usize = 8;
const CHECKSUM_AT: usize = HELLO_BYTES - 4;

/// What a node says first: what it is part of, who it is, and whom it means to talk to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Hello {
    /// The version of what it speaks.
    pub version: u16,
    /// Its feature level.
    pub level: u16,
    /// Whether it can encrypt the connection. If the other one can too, both say their hellos again behind the encryption, and only those
    /// count.
    pub encrypts: bool,
    /// The digest of what its config must have in common with the other's.
    pub digest: [u8; 16],
    /// The resource's name.
    pub resource: Name,
    /// Who says it.
    pub from: Name,
    /// To whom.
    pub to: Name,
    /// The nodes of its config. Where they are known those of the other may differ.
    pub nodes: NodeList,
    /// Why it refuses, if it does.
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

/// Where a hello says that it is a refusal, and why.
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

    /// The reason is shown to people: nothing in it may be a control character.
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
#[non_exhaustive]
pub enum HelloError {
    /// Not one of ours.
    #[error("the other end is not a repld node; check the addresses in the config")]
    NotAHello,
    /// Damaged on its way.
    #[error("the peer's hello was damaged in transit; check the network between the nodes")]
    Checksum,
    /// A field that makes no sense.
    #[error("the peer's hello has a bad {0}; run the same version on all nodes")]
    Field(&'static str),
    /// Another version.
    #[error(
        "the peer speaks protocol version {0}, this node {WIRE_VERSION}; install compatible \
         versions on all nodes"
    )]
    Version(u16),
    /// Its feature level is lower than what the resource has.
    #[error(
        "node \"{0}\" runs an older version than this upgraded resource needs; install the \
         current version there"
    )]
    TooOld(String),
    /// Another resource.
    #[error(
        "the peer is a node of resource \"{theirs}\", but this is \"{ours}\"; correct the \
         addresses in the config"
    )]
    Resource {
        /// What it said.
        theirs: String,
        /// What was expected.
        ours: String,
    },
    /// Another sender.
    #[error(
        "node \"{theirs}\" answered at the address of \"{ours}\"; correct the addresses in the config"
    )]
    From {
        /// What it said.
        theirs: String,
        /// What was expected.
        ours: String,
    },
    /// Meant for another node.
    #[error(
        "the peer tried to reach node \"{theirs}\", but this is \"{ours}\"; correct the \
         addresses in its config"
    )]
    To {
        /// What it said.
        theirs: String,
        /// What was expected.
        ours: String,
    },
    /// Another config.
    #[error(
        "the peer's config has different nodes, roles or addresses; use the same file on all \
         nodes, and run replctl adjust where it changed"
    )]
    Digest,
    /// It refused.
    #[error("the peer refused: {0}")]
    Refused(String),
}

impl Hello {
    /// A refusal with its reason, in answer to a hello or to something that was none.
    #[must_use]
    pub fn refuse(self, reason: &str) -> Self {
        let mut fitting = Reason::new();
        let end = reason.floor_char_boundary(REASON_BYTES_MAX);
        fitting.push_str(&reason[..end]);
        Self {
            refusal: Some(fitting),
            // It is to say what differs.
            nodes: NodeList::default(),
            ..self
        }
    }

    /// The bytes of it.
    #[must_use]
    pub fn encode(&self) -> [u8; HELLO_BYTES] {
        let mut bytes = [0; HELLO_BYTES];
        0usize.put(&MAGIC, &mut bytes);
        self.write(&mut bytes);
        let checksum = crc32fast::hash(&bytes[..CHECKSUM_AT]);
        CHECKSUM_AT.put(&checksum, &mut bytes);
        bytes
    }

    /// Reads a hello, whatever it says.
    ///
    /// # Errors
    /// If the bytes are none. A hello of another version is recognised as such, whatever else it holds.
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

    /// Checks a hello against the one that fits: same version and resource, from and to whom they should be, a config that fits,
    /// and a feature level that is not lower.
    ///
    /// # Errors
    /// What does not fit, and what to do; or the other's own refusal.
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

/// Which field makes no sense.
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
