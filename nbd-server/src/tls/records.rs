//! TLS records, once the handshake is done: opened and sealed where they lie, without an allocation.
//!
//! They are those of TLS 1.3; and of 1.2 with ChaCha20-Poly1305, for `nbd-client`, which knows nothing newer. That cipher needs no new keys.

use std::fmt;

use ring::aead::{
    AES_128_GCM, AES_256_GCM, Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey,
};
use rustls::client::ClientConnectionData;
use rustls::kernel::KernelConnection;
use rustls::server::ServerConnectionData;
use rustls::{ConnectionTrafficSecrets, ExtractedSecrets, ProtocolVersion};
use zerocopy::IntoBytes;
use zerocopy::big_endian::{U16, U64};

/// Bytes before the payload of a record.
pub const HEADER_BYTES: usize = 5;
/// The kind of its contents, and what shows that nobody has changed it.
const TRAILER_BYTES: usize = 1 + TAG_BYTES;
const TAG_BYTES: usize = 16;
/// By how much a record is longer than its payload, at most.
pub const OVERHEAD_BYTES: usize = HEADER_BYTES + TRAILER_BYTES;
/// The most payload of a record.
pub const PAYLOAD_BYTES_MAX: usize = 1 << 14;
/// The longest record that others may make.
pub const RECORD_BYTES_MAX: usize = HEADER_BYTES + PAYLOAD_BYTES_MAX + 256;

/// So many records are sealed with one key. AES-GCM stays safe for 2^24.5 (RFC 8446, 5.5).
const RECORDS_PER_KEY: u64 = 1 << 23;

pub(crate) const ALERT: u8 = 21;
/// The kind of a record with [`KEY_UPDATE`].
pub const HANDSHAKE: u8 = 22;
const DATA: u8 = 23;
const CLOSE_NOTIFY: u8 = 0;
/// The payload of a close_notify record: the level "warning", and the alert.
pub(crate) const CLOSE_ALERT: [u8; 2] = [1, CLOSE_NOTIFY];
/// The handshake message that says that the sender goes on with a new key. Its last byte asks for the same in return.
pub const KEY_UPDATE: [u8; 5] = [24, 0, 0, 1, 0];

/// Why an encrypted connection ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RecordError {
    /// The other side said so.
    #[error("closed by the other side")]
    Closed,
    /// The other side does not like what it was sent.
    #[error("the other side ended the encryption (TLS alert {0})")]
    Alert(u8),
    /// It can not be opened.
    #[error("the received data was altered in transit, or is not TLS")]
    Tampered,
    /// It is none that belongs there.
    #[error("the other side sent an unexpected TLS message")]
    Unexpected,
    /// There are no new keys.
    #[error("the keys of the connection cannot be renewed")]
    NoKey,
}

/// What renews the keys.
pub(super) enum Secrets {
    Client(KernelConnection<ClientConnectionData>),
    Server(KernelConnection<ServerConnectionData>),
}

/// What renews the key of a direction: the number of its next record, and the key.
pub(super) type NewKey = (u64, ConnectionTrafficSecrets);

impl Secrets {
    /// The next key for what is sent.
    pub(super) fn renew_sends(&mut self) -> Result<NewKey, RecordError> {
        let new = match self {
            Self::Client(keys) => keys.update_tx_secret(),
            Self::Server(keys) => keys.update_tx_secret(),
        };
        new.map_err(|_| RecordError::NoKey)
    }

    /// The next key for what is received.
    pub(super) fn renew_receives(&mut self) -> Result<NewKey, RecordError> {
        let new = match self {
            Self::Client(keys) => keys.update_rx_secret(),
            Self::Server(keys) => keys.update_rx_secret(),
        };
        new.map_err(|_| RecordError::NoKey)
    }
}

/// What a record says that has no data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct KeyUpdate {
    /// The other side wants a new key for what it is sent, too.
    pub(super) asks: bool,
}

impl KeyUpdate {
    /// Reads a record of this kind. Nothing else may come once the handshake is done.
    ///
    /// # Errors
    /// The connection is over.
    pub(super) fn decode(kind: u8, payload: &[u8]) -> Result<Self, RecordError> {
        match (kind, payload) {
            (ALERT, [_, CLOSE_NOTIFY]) => Err(RecordError::Closed),
            (ALERT, [_, alert]) => Err(RecordError::Alert(*alert)),
            (HANDSHAKE, [message @ .., asks @ (0 | 1)]) if *message == KEY_UPDATE[..4] => {
                Ok(Self { asks: *asks == 1 })
            }
            _ => Err(RecordError::Unexpected),
        }
    }
}

/// The key of one direction.
struct Key {
    aead: LessSafeKey,
    iv: [u8; NONCE_LEN],
    next: u64,
    /// The same key, for the kernel.
    secrets: ConnectionTrafficSecrets,
}

impl Key {
    fn new((next, secrets): NewKey) -> Option<Self> {
        let (algorithm, key, iv) = match &secrets {
            ConnectionTrafficSecrets::Aes128Gcm { key, iv } => (&AES_128_GCM, key, iv),
            ConnectionTrafficSecrets::Aes256Gcm { key, iv } => (&AES_256_GCM, key, iv),
            ConnectionTrafficSecrets::Chacha20Poly1305 { key, iv } => (&CHACHA20_POLY1305, key, iv),
            _ => return None,
        };
        Some(Self {
            aead: LessSafeKey::new(UnboundKey::new(algorithm, key.as_ref()).ok()?),
            iv: iv.as_ref().try_into().ok()?,
            next,
            secrets,
        })
    }

    /// What is authenticated of a record of TLS 1.2 besides its payload of `length` bytes.
    fn header_12(&self, kind: u8, length: usize) -> [u8; 13] {
        let mut header = [0; 13];
        header[..8].copy_from_slice(U64::new(self.next).as_bytes());
        header[8..11].copy_from_slice(&[kind, 3, 3]);
        let length = U16::new(u16::try_from(length).expect("a record is short"));
        header[11..].copy_from_slice(length.as_bytes());
        header
    }

    /// That of the next record.
    fn nonce(&mut self) -> Nonce {
        let mut nonce = self.iv;
        let number = U64::new(self.next);
        self.next += 1;
        for (byte, number) in nonce[NONCE_LEN - 8..].iter_mut().zip(number.as_bytes()) {
            *byte ^= number;
        }
        Nonce::assume_unique_for_key(nonce)
    }
}

/// The records of a connection, in both directions.
pub struct Records {
    sends: Key,
    receives: Key,
    secrets: Secrets,
    /// The version is 1.2 and not 1.3.
    is_old: bool,
    /// The other side wants a new key for what it is sent.
    owes_key: bool,
    records_per_key: u64,
}

/// A record that was opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Opened {
    /// How many bytes it had.
    pub record_bytes: usize,
    /// How many bytes of payload are at the front now.
    pub payload_bytes: usize,
}

impl Records {
    /// For who has dialled.
    pub(super) fn client(
        (secrets, keys): (ExtractedSecrets, KernelConnection<ClientConnectionData>),
    ) -> Option<Self> {
        Self::new(secrets, Secrets::Client(keys))
    }

    /// For who was dialled.
    pub(super) fn server(
        (secrets, keys): (ExtractedSecrets, KernelConnection<ServerConnectionData>),
    ) -> Option<Self> {
        Self::new(secrets, Secrets::Server(keys))
    }

    fn new(extracted: ExtractedSecrets, secrets: Secrets) -> Option<Self> {
        let version = match &secrets {
            Secrets::Client(keys) => keys.protocol_version(),
            Secrets::Server(keys) => keys.protocol_version(),
        };
        Some(Self {
            is_old: version == ProtocolVersion::TLSv1_2,
            sends: Key::new(extracted.tx)?,
            receives: Key::new(extracted.rx)?,
            secrets,
            owes_key: false,
            records_per_key: RECORDS_PER_KEY,
        })
    }

    /// Opens the record that begins at byte `from` of `bytes`, and puts its payload to their front. `None` if it is not all there.
    ///
    /// # Errors
    /// The connection is over.
    pub fn open(&mut self, bytes: &mut [u8], from: usize) -> Result<Option<Opened>, RecordError> {
        let Some(&header) = bytes[from..].first_chunk::<HEADER_BYTES>() else {
            return Ok(None);
        };
        let [kind, _, _, high, low] = header;
        let length = usize::from(high) << 8 | usize::from(low);
        // In 1.3 the kind is sealed too, and all look alike.
        let is_sealed = kind == DATA || self.is_old && [ALERT, HANDSHAKE].contains(&kind);
        let least = if self.is_old {
            TAG_BYTES
        } else {
            TRAILER_BYTES
        };
        if !is_sealed || length < least || length > RECORD_BYTES_MAX - HEADER_BYTES {
            return Err(RecordError::Tampered);
        }
        let record_bytes = HEADER_BYTES + length;
        let Some(bytes) = bytes.get_mut(..from + record_bytes) else {
            return Ok(None);
        };
        let header_12 = self.receives.header_12(kind, length - least);
        let header: &[u8] = if self.is_old { &header_12 } else { &header };
        let nonce = self.receives.nonce();
        let sealed = from + HEADER_BYTES..;
        let aead = &self.receives.aead;
        let opened = aead.open_within(nonce, Aad::from(header), bytes, sealed);
        let opened = &*opened.map_err(|_| RecordError::Tampered)?;
        let contents = if self.is_old {
            (kind, opened)
        } else {
            // Zeroes behind the kind are there to hide how long it is.
            let end = opened.iter().rposition(|byte| *byte != 0);
            let end = end.ok_or(RecordError::Unexpected)?;
            (opened[end], &opened[..end])
        };
        let payload_bytes = if let (DATA, payload) = contents {
            payload.len()
        } else {
            let update = KeyUpdate::decode(contents.0, contents.1)?;
            if self.is_old {
                return Err(RecordError::Unexpected);
            }
            self.owes_key |= update.asks;
            let new = self.secrets.renew_receives()?;
            self.receives = Key::new(new).ok_or(RecordError::NoKey)?;
            0
        };
        Ok(Some(Opened {
            record_bytes,
            payload_bytes,
        }))
    }

    /// Seals the `length` bytes from byte [`HEADER_BYTES`] of `record` on; how many bytes the record has. Behind them there is room for
    /// what it is longer by. What [`Records::renew`] makes comes first.
    pub fn seal(&mut self, record: &mut [u8], length: usize) -> usize {
        self.seal_as(DATA, record, length)
    }

    fn seal_as(&mut self, kind: u8, record: &mut [u8], length: usize) -> usize {
        assert!(length <= PAYLOAD_BYTES_MAX, "a record has at most 16 KiB");
        let end = if self.is_old {
            HEADER_BYTES + length
        } else {
            record[HEADER_BYTES + length] = kind;
            HEADER_BYTES + length + 1
        };
        let bytes = u16::try_from(end - HEADER_BYTES + TAG_BYTES).expect("at most 16 KiB");
        // TLS 1.2 has the kind in the header, and 1.3 hides it.
        let mut header = [if self.is_old { kind } else { DATA }, 3, 3, 0, 0];
        header[3..].copy_from_slice(U16::new(bytes).as_bytes());
        record[..HEADER_BYTES].copy_from_slice(&header);
        let header_12 = self.sends.header_12(kind, length);
        let header: &[u8] = if self.is_old { &header_12 } else { &header };
        let nonce = self.sends.nonce();
        let plain = &mut record[HEADER_BYTES..end];
        let aead = &self.sends.aead;
        let tag = aead.seal_in_place_separate_tag(nonce, Aad::from(header), plain);
        let tag = tag.expect("a record is shorter than what can be sealed");
        record[end..end + TAG_BYTES].copy_from_slice(tag.as_ref());
        end + TAG_BYTES
    }

    /// Says in `record` that another key follows, when it is time for one; how many bytes that took.
    ///
    /// # Errors
    /// There is none.
    pub fn renew(&mut self, record: &mut [u8]) -> Result<usize, RecordError> {
        if self.is_old || !self.owes_key && self.sends.next < self.records_per_key {
            return Ok(0);
        }
        record[HEADER_BYTES..][..KEY_UPDATE.len()].copy_from_slice(&KEY_UPDATE);
        let bytes = self.seal_as(HANDSHAKE, record, KEY_UPDATE.len());
        self.sends = Key::new(self.secrets.renew_sends()?).ok_or(RecordError::NoKey)?;
        self.owes_key = false;
        Ok(bytes)
    }

    /// The keys for what is sent and received, each with the number of its next record; `None` in 1.2.
    pub(super) fn keys(&self) -> Option<[(u64, &ConnectionTrafficSecrets); 2]> {
        let keys = [&self.sends, &self.receives].map(|key| (key.next, &key.secrets));
        (!self.is_old).then_some(keys)
    }

    /// How many records were sealed with the present key.
    pub(super) fn sent(&self) -> u64 {
        self.sends.next
    }

    /// How many records are sealed with one key.
    pub(super) fn records_per_key(&self) -> u64 {
        self.records_per_key
    }

    /// Whether the other side wants a new key for what it is sent.
    pub(super) fn owes_key(&self) -> bool {
        self.owes_key
    }

    /// What renews the keys, once nothing is sealed or opened here any more.
    pub(super) fn into_secrets(self) -> Secrets {
        self.secrets
    }

    /// For a test that does not want to wait for millions of records.
    #[cfg(test)]
    pub(super) fn renew_after(&mut self, records: u64) {
        self.records_per_key = records;
    }

    /// Wants a new key of the other side, and has one itself from there on.
    #[cfg(test)]
    pub(super) fn ask_for_key(&mut self) -> Vec<u8> {
        let record = self.say(HANDSHAKE, &[24, 0, 0, 1, 1]);
        self.sends = Key::new(self.secrets.renew_sends().unwrap()).expect("a key");
        record
    }

    /// Seals the close_notify alert, which marks the end of the stream as intended.
    pub(crate) fn close(&mut self) -> Vec<u8> {
        self.say(ALERT, &CLOSE_ALERT)
    }

    fn say(&mut self, kind: u8, payload: &[u8]) -> Vec<u8> {
        let mut record = vec![0; OVERHEAD_BYTES + payload.len()];
        record[HEADER_BYTES..][..payload.len()].copy_from_slice(payload);
        let bytes = self.seal_as(kind, &mut record, payload.len());
        record.truncate(bytes);
        record
    }
}

impl fmt::Debug for Records {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Keys are nobody's business.
        f.debug_struct("Records")
            .field("sent", &self.sends.next)
            .field("received", &self.receives.next)
            .finish_non_exhaustive()
    }
}
