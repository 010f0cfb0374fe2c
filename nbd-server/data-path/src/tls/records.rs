//! The TLS record layer after the handshake. Data records are encrypted and decrypted in place,
//! without allocation.
//!
//! It implements TLS 1.3, and TLS 1.2 with ChaCha20-Poly1305 for `nbd-client`, which supports
//! nothing newer. That cipher needs no key updates.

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

/// The size of a record's header.
pub const HEADER_BYTES: usize = 5;
/// The size of a TLS 1.3 record's trailer: the content type and the authentication tag.
const TRAILER_BYTES: usize = 1 + TAG_BYTES;
const TAG_BYTES: usize = 16;
/// The maximum number of bytes that encryption adds to a payload.
pub const OVERHEAD_BYTES: usize = HEADER_BYTES + TRAILER_BYTES;
/// The maximum payload of a record.
pub const PAYLOAD_BYTES_MAX: usize = 1 << 14;
/// The maximum size of a received record.
pub const RECORD_BYTES_MAX: usize = HEADER_BYTES + PAYLOAD_BYTES_MAX + 256;

/// The number of records that are sent with one key. AES-GCM is safe for 2^24.5 (RFC 8446, 5.5).
const RECORDS_PER_KEY: u64 = 1 << 23;

pub(crate) const ALERT: u8 = 21;
/// The content type of a handshake record, such as [`KEY_UPDATE`].
pub const HANDSHAKE: u8 = 22;
const DATA: u8 = 23;
const CLOSE_NOTIFY: u8 = 0;
/// The payload of a close_notify record: the level "warning", and the alert.
pub(crate) const CLOSE_ALERT: [u8; 2] = [1, CLOSE_NOTIFY];
/// The KeyUpdate message, which announces that the sender switches to a new key. A last byte of 1
/// would ask the receiver to update its key too.
pub const KEY_UPDATE: [u8; 5] = [24, 0, 0, 1, 0];

/// The reason why an encrypted connection ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RecordError {
    /// The peer sent close_notify.
    #[error("closed by the other side")]
    Closed,
    /// The peer sent another alert.
    #[error("the other side ended the encryption (TLS alert {0})")]
    Alert(u8),
    /// A record is malformed or failed authentication.
    #[error("the received data was altered in transit, or is not TLS")]
    Tampered,
    /// A record is not valid at this point of the connection.
    #[error("the other side sent an unexpected TLS message")]
    Unexpected,
    /// A key update failed.
    #[error("the keys of the connection cannot be renewed")]
    NoKey,
}

/// The rustls state that derives the next keys.
pub(super) enum Secrets {
    Client(KernelConnection<ClientConnectionData>),
    Server(KernelConnection<ServerConnectionData>),
}

/// A key for one direction, with the sequence number of its next record.
pub(super) type NewKey = (u64, ConnectionTrafficSecrets);

impl Secrets {
    /// Derives the next sending key.
    pub(super) fn next_send_key(&mut self) -> Result<NewKey, RecordError> {
        let new = match self {
            Self::Client(keys) => keys.update_tx_secret(),
            Self::Server(keys) => keys.update_tx_secret(),
        };
        new.map_err(|_| RecordError::NoKey)
    }

    /// Derives the next receiving key.
    pub(super) fn next_receive_key(&mut self) -> Result<NewKey, RecordError> {
        let new = match self {
            Self::Client(keys) => keys.update_rx_secret(),
            Self::Server(keys) => keys.update_rx_secret(),
        };
        new.map_err(|_| RecordError::NoKey)
    }
}

/// A received KeyUpdate message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct KeyUpdate {
    /// Whether the peer requests an update of our sending key too.
    pub(super) requests_update: bool,
}

impl KeyUpdate {
    /// Decodes a control record with content type `kind`. After the handshake, only a key update
    /// lets the connection continue.
    ///
    /// # Errors
    /// Fails for an alert or any other message, which ends the connection.
    pub(super) fn decode(kind: u8, payload: &[u8]) -> Result<Self, RecordError> {
        match (kind, payload) {
            (ALERT, [_, CLOSE_NOTIFY]) => Err(RecordError::Closed),
            (ALERT, [_, alert]) => Err(RecordError::Alert(*alert)),
            (HANDSHAKE, [message @ .., requests_update @ (0 | 1)])
                if *message == KEY_UPDATE[..4] =>
            {
                Ok(Self {
                    requests_update: *requests_update == 1,
                })
            }
            _ => Err(RecordError::Unexpected),
        }
    }
}

/// The key and the sequence number of one direction.
struct Key {
    aead: LessSafeKey,
    iv: [u8; NONCE_LEN],
    next: u64,
    /// The raw key, for handing over to the kernel.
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

    /// Returns the additional authenticated data of a TLS 1.2 record with a payload of `length`
    /// bytes.
    fn tls12_aad(&self, kind: u8, length: usize) -> [u8; 13] {
        let mut header = [0; 13];
        header[..8].copy_from_slice(U64::new(self.next).as_bytes());
        header[8..11].copy_from_slice(&[kind, 3, 3]);
        let length = U16::new(u16::try_from(length).expect("a record is short"));
        header[11..].copy_from_slice(length.as_bytes());
        header
    }

    /// Returns the nonce of the next record, and advances the sequence number.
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

/// The record layer of a connection, for both directions.
pub struct Records {
    sends: Key,
    receives: Key,
    secrets: Secrets,
    /// Whether the version is TLS 1.2 instead of 1.3.
    is_tls12: bool,
    /// Whether the peer has requested an update of the sending key.
    is_update_requested: bool,
    records_per_key: u64,
}

/// The sizes of a decrypted record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Opened {
    /// The size of the encrypted record.
    pub record_bytes: usize,
    /// The size of the payload, which is now at the start of the buffer.
    pub payload_bytes: usize,
}

impl Records {
    /// Creates the record layer of a client.
    pub fn client(
        (secrets, keys): (ExtractedSecrets, KernelConnection<ClientConnectionData>),
    ) -> Option<Self> {
        Self::new(secrets, Secrets::Client(keys))
    }

    /// Creates the record layer of a server.
    pub fn server(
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
            is_tls12: version == ProtocolVersion::TLSv1_2,
            sends: Key::new(extracted.tx)?,
            receives: Key::new(extracted.rx)?,
            secrets,
            is_update_requested: false,
            records_per_key: RECORDS_PER_KEY,
        })
    }

    /// Decrypts the record that starts at `bytes[from]`, and moves its payload to the start of
    /// `bytes`. Returns `None` if the record is incomplete.
    ///
    /// # Errors
    /// Any error ends the connection.
    pub fn open(&mut self, bytes: &mut [u8], from: usize) -> Result<Option<Opened>, RecordError> {
        let Some(&header) = bytes[from..].first_chunk::<HEADER_BYTES>() else {
            return Ok(None);
        };
        let [kind, _, _, high, low] = header;
        let length = usize::from(high) << 8 | usize::from(low);
        // TLS 1.3 encrypts the content type, so every header has the type DATA.
        let is_sealed = kind == DATA || self.is_tls12 && [ALERT, HANDSHAKE].contains(&kind);
        let least = if self.is_tls12 {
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
        let tls12_aad = self.receives.tls12_aad(kind, length - least);
        let header: &[u8] = if self.is_tls12 { &tls12_aad } else { &header };
        let nonce = self.receives.nonce();
        let sealed = from + HEADER_BYTES..;
        let aead = &self.receives.aead;
        let opened = aead.open_within(nonce, Aad::from(header), bytes, sealed);
        let opened = &*opened.map_err(|_| RecordError::Tampered)?;
        let contents = if self.is_tls12 {
            (kind, opened)
        } else {
            // Zero padding may follow the content type, to hide the payload's length.
            let end = opened.iter().rposition(|byte| *byte != 0);
            let end = end.ok_or(RecordError::Unexpected)?;
            (opened[end], &opened[..end])
        };
        let payload_bytes = if let (DATA, payload) = contents {
            payload.len()
        } else {
            let update = KeyUpdate::decode(contents.0, contents.1)?;
            if self.is_tls12 {
                return Err(RecordError::Unexpected);
            }
            self.is_update_requested |= update.requests_update;
            let new = self.secrets.next_receive_key()?;
            self.receives = Key::new(new).ok_or(RecordError::NoKey)?;
            0
        };
        Ok(Some(Opened {
            record_bytes,
            payload_bytes,
        }))
    }

    /// Encrypts, in place, the `length` bytes at offset [`HEADER_BYTES`] of `record`. Returns the
    /// record's size.
    ///
    /// `record` must have room for `length` plus [`OVERHEAD_BYTES`]. Call [`Records::renew`] first,
    /// and send its record before this one.
    pub fn seal(&mut self, record: &mut [u8], length: usize) -> usize {
        self.seal_as(DATA, record, length)
    }

    fn seal_as(&mut self, kind: u8, record: &mut [u8], length: usize) -> usize {
        assert!(length <= PAYLOAD_BYTES_MAX, "a record has at most 16 KiB");
        let end = if self.is_tls12 {
            HEADER_BYTES + length
        } else {
            record[HEADER_BYTES + length] = kind;
            HEADER_BYTES + length + 1
        };
        let bytes = u16::try_from(end - HEADER_BYTES + TAG_BYTES).expect("at most 16 KiB");
        // TLS 1.2 has the content type in the header; TLS 1.3 encrypts it.
        let mut header = [if self.is_tls12 { kind } else { DATA }, 3, 3, 0, 0];
        header[3..].copy_from_slice(U16::new(bytes).as_bytes());
        record[..HEADER_BYTES].copy_from_slice(&header);
        let tls12_aad = self.sends.tls12_aad(kind, length);
        let header: &[u8] = if self.is_tls12 { &tls12_aad } else { &header };
        let nonce = self.sends.nonce();
        let plain = &mut record[HEADER_BYTES..end];
        let aead = &self.sends.aead;
        let tag = aead.seal_in_place_separate_tag(nonce, Aad::from(header), plain);
        let tag = tag.expect("a record is shorter than what can be sealed");
        record[end..end + TAG_BYTES].copy_from_slice(tag.as_ref());
        end + TAG_BYTES
    }

    /// If a key update is due, writes a KeyUpdate record to `record` and switches to the next
    /// sending key. Returns the record's size, or 0 if no update is due.
    ///
    /// # Errors
    /// Returns [`RecordError::NoKey`] if the key cannot be derived.
    pub fn renew(&mut self, record: &mut [u8]) -> Result<usize, RecordError> {
        if self.is_tls12 || !self.is_update_requested && self.sends.next < self.records_per_key {
            return Ok(0);
        }
        record[HEADER_BYTES..][..KEY_UPDATE.len()].copy_from_slice(&KEY_UPDATE);
        let bytes = self.seal_as(HANDSHAKE, record, KEY_UPDATE.len());
        self.sends = Key::new(self.secrets.next_send_key()?).ok_or(RecordError::NoKey)?;
        self.is_update_requested = false;
        Ok(bytes)
    }

    /// Returns the sending and receiving keys, each with its next sequence number. Returns `None`
    /// for TLS 1.2.
    pub(super) fn keys(&self) -> Option<[(u64, &ConnectionTrafficSecrets); 2]> {
        let keys = [&self.sends, &self.receives].map(|key| (key.next, &key.secrets));
        (!self.is_tls12).then_some(keys)
    }

    /// Returns the number of records sent with the current key.
    pub(super) fn sent(&self) -> u64 {
        self.sends.next
    }

    /// Returns the number of records after which the sending key is updated.
    pub(super) fn records_per_key(&self) -> u64 {
        self.records_per_key
    }

    /// Whether the peer has requested an update of the sending key.
    pub(super) fn is_update_requested(&self) -> bool {
        self.is_update_requested
    }

    /// Returns the state that derives the next keys, for use after the kernel has taken over.
    pub(super) fn into_secrets(self) -> Secrets {
        self.secrets
    }

    /// Updates the key after `records` records, so that a test need not send millions.
    #[cfg(test)]
    pub(super) fn renew_after(&mut self, records: u64) {
        self.records_per_key = records;
    }

    /// Returns a KeyUpdate record that requests an update from the peer, and switches to the next
    /// sending key.
    #[cfg(test)]
    pub(super) fn ask_for_key(&mut self) -> Vec<u8> {
        let record = self.seal_control(HANDSHAKE, &[24, 0, 0, 1, 1]);
        self.sends = Key::new(self.secrets.next_send_key().unwrap()).expect("a key");
        record
    }

    /// Seals the close_notify alert, which marks the end of the stream as intended.
    pub(crate) fn close(&mut self) -> Vec<u8> {
        self.seal_control(ALERT, &CLOSE_ALERT)
    }

    fn seal_control(&mut self, kind: u8, payload: &[u8]) -> Vec<u8> {
        let mut record = vec![0; OVERHEAD_BYTES + payload.len()];
        record[HEADER_BYTES..][..payload.len()].copy_from_slice(payload);
        let bytes = self.seal_as(kind, &mut record, payload.len());
        record.truncate(bytes);
        record
    }
}

impl fmt::Debug for Records {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Keys must not appear in logs.
        f.debug_struct("Records")
            .field("sent", &self.sends.next)
            .field("received", &self.receives.next)
            .finish_non_exhaustive()
    }
}
