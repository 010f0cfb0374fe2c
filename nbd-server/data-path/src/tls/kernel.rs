//! Kernel TLS. The kernel encrypts and decrypts a socket's records, so the socket's owner reads and
//! writes plaintext without an extra copy.
//!
//! Connections are long-lived, so kernel TLS is used only if the kernel supports key updates. Linux
//! does from 6.14 on.

use std::io::IoSliceMut;
use std::net::{Shutdown, TcpStream};
use std::os::fd::{AsRawFd, OwnedFd};

use nix::errno::Errno;
use nix::libc;
use nix::sys::socket::sockopt::{TcpTlsRx, TcpTlsTx, TcpUlp, TlsCryptoInfo};
use nix::sys::socket::{
    ControlMessageOwned, MsgFlags, SetSockOpt, TlsGetRecordType, recvmsg, setsockopt,
};
use rustls::ConnectionTrafficSecrets;
use zerocopy::big_endian::U64;

use super::Channel;
use super::records::{ALERT, HANDSHAKE, KeyUpdate, RecordError, Records, Secrets};
use crate::host::bounded;

/// The kernel's TLS statistics. They include rekey counters if the kernel supports key updates.
const COUNTERS: &str = "/proc/net/tls_stat";
const REKEY_COUNTER: &str = "Rekey";

/// The record size that is assumed when estimating how many records the kernel sends.
const RECORD_BYTES: usize = 4096;

/// The encryption state that is handed over with a socket.
#[derive(Debug)]
pub enum Encryption {
    /// The socket's owner encrypts and decrypts.
    Records(Box<Channel>),
    /// The kernel encrypts and decrypts. The bytes were decrypted before the handover and are still
    /// unread.
    Kernel(Box<KernelRecords>, Vec<u8>),
}

impl Encryption {
    /// Moves encryption to the kernel if possible, or else keeps it in user space.
    pub fn hand_over(channel: Channel, socket: &TcpStream) -> Self {
        let (records, opened, sealed) = channel.into_parts();
        // The kernel must start at a record boundary, but part of a record has been received.
        if !sealed.is_empty() {
            return Self::Records(Box::new(Channel::from_parts(records, opened, sealed)));
        }
        if try_install_keys(&records, socket) {
            Self::Kernel(Box::new(KernelRecords::new(records)), opened)
        } else {
            Self::Records(Box::new(Channel::from_parts(records, opened, sealed)))
        }
    }
}

/// The key state of a connection that the kernel encrypts.
pub struct KernelRecords {
    secrets: Secrets,
    /// An upper bound on the records sent with the current key.
    sent: u64,
    /// Whether the peer has requested an update of the sending key.
    is_update_requested: bool,
    records_per_key: u64,
}

impl KernelRecords {
    fn new(records: Records) -> Self {
        Self {
            sent: records.sent(),
            records_per_key: records.records_per_key(),
            is_update_requested: records.is_update_requested(),
            secrets: records.into_secrets(),
        }
    }

    /// Counts a send of `bytes` in `pieces` buffers. Returns whether a key update is due. If so,
    /// the caller must first send a [`KEY_UPDATE`] record and then call [`KernelRecords::renew`].
    ///
    /// [`KEY_UPDATE`]: super::records::KEY_UPDATE
    pub fn sends(&mut self, bytes: usize, pieces: usize) -> bool {
        self.sent += (bytes / RECORD_BYTES + pieces) as u64;
        self.is_update_requested || self.sent >= self.records_per_key
    }

    /// Installs the next sending key in the socket.
    ///
    /// # Errors
    /// Returns [`RecordError::NoKey`] if the key cannot be derived or installed.
    pub fn renew(&mut self, socket: &OwnedFd) -> Result<(), RecordError> {
        install(socket, TcpTlsTx, self.secrets.next_send_key()?)?;
        (self.sent, self.is_update_requested) = (0, false);
        Ok(())
    }

    /// Whether kernel TLS can be the cause of a receive that failed with `errno`.
    pub fn explains(errno: Errno) -> bool {
        [Errno::EIO, Errno::EBADMSG, Errno::EMSGSIZE].contains(&errno)
    }

    /// Handles a receive that failed in kernel TLS. Either a record could not be decrypted, or it
    /// is a control record, which this method reads. Returns `Ok` after a key update, and the
    /// caller can then receive again.
    ///
    /// # Errors
    /// Any error ends the connection.
    pub fn failed(&mut self, socket: &OwnedFd, errno: Errno) -> Result<(), RecordError> {
        if errno != Errno::EIO {
            return Err(RecordError::Tampered);
        }
        let mut payload = [0; 64];
        let mut into = [IoSliceMut::new(&mut payload)];
        let mut control = nix::cmsg_space!(TlsGetRecordType);
        let (fd, flags) = (socket.as_raw_fd(), MsgFlags::MSG_DONTWAIT);
        let message = recvmsg::<()>(fd, &mut into, Some(&mut control), flags)
            .map_err(|_| RecordError::Unexpected)?;
        let kind = message.cmsgs().ok().and_then(|mut all| all.next());
        let kind = match kind {
            Some(ControlMessageOwned::TlsGetRecordType(TlsGetRecordType::Alert)) => ALERT,
            Some(ControlMessageOwned::TlsGetRecordType(TlsGetRecordType::Handshake)) => HANDSHAKE,
            _ => return Err(RecordError::Unexpected),
        };
        let length = message.bytes;
        let update = KeyUpdate::decode(kind, &payload[..length])?;
        self.is_update_requested |= update.requests_update;
        install(socket, TcpTlsRx, self.secrets.next_receive_key()?)
    }
}

impl std::fmt::Debug for KernelRecords {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // Keys must not appear in logs.
        f.debug_struct("KernelRecords")
            .field("sent", &self.sent)
            .finish_non_exhaustive()
    }
}

/// Installs a connection's keys in the kernel. Returns whether the kernel accepted them.
fn try_install_keys(records: &Records, socket: &TcpStream) -> bool {
    let keys = records.keys().and_then(|[sends, receives]| {
        let sends = crypto_info(sends.0, sends.1)?;
        Some((sends, crypto_info(receives.0, receives.1)?))
    });
    let Some((sends, receives)) = keys else {
        return false;
    };
    // Setting the ULP loads the kernel's TLS module. Its statistics exist only after that, so check
    // twice.
    if renews_keys() == Some(false)
        || setsockopt(socket, TcpUlp::default(), b"tls").is_err()
        || renews_keys() != Some(true)
        || setsockopt(socket, TcpTlsTx, &sends).is_err()
    {
        return false;
    }
    let accepted = setsockopt(socket, TcpTlsRx, &receives).is_ok();
    if !accepted {
        // The kernel already encrypts outgoing data, which cannot be undone. Close, so that the
        // peer reconnects.
        let _ = socket.shutdown(Shutdown::Both);
    }
    accepted
}

/// Whether the kernel supports TLS key updates. Returns `None` while its TLS module is not loaded.
pub(crate) fn renews_keys() -> Option<bool> {
    let counters = bounded::text(COUNTERS).ok()?;
    Some(counters.contains(REKEY_COUNTER))
}

fn install(
    socket: &OwnedFd,
    direction: impl SetSockOpt<Val = TlsCryptoInfo>,
    (next, secrets): (u64, ConnectionTrafficSecrets),
) -> Result<(), RecordError> {
    let info = crypto_info(next, &secrets).ok_or(RecordError::NoKey)?;
    setsockopt(socket, direction, &info).map_err(|_| RecordError::NoKey)
}

/// Converts a key to the kernel's format. For AES-GCM the first four bytes of the IV are the salt;
/// ChaCha20 has no salt.
fn crypto_info(next: u64, secrets: &ConnectionTrafficSecrets) -> Option<TlsCryptoInfo> {
    let info = |cipher_type| libc::tls_crypto_info {
        version: libc::TLS_1_3_VERSION,
        cipher_type,
    };
    let rec_seq = U64::new(next).to_bytes();
    Some(match secrets {
        ConnectionTrafficSecrets::Aes128Gcm { key, iv } => {
            let (salt, iv) = iv.as_ref().split_first_chunk()?;
            TlsCryptoInfo::Aes128Gcm(libc::tls12_crypto_info_aes_gcm_128 {
                info: info(libc::TLS_CIPHER_AES_GCM_128),
                iv: iv.try_into().ok()?,
                key: key.as_ref().try_into().ok()?,
                salt: *salt,
                rec_seq,
            })
        }
        ConnectionTrafficSecrets::Aes256Gcm { key, iv } => {
            let (salt, iv) = iv.as_ref().split_first_chunk()?;
            TlsCryptoInfo::Aes256Gcm(libc::tls12_crypto_info_aes_gcm_256 {
                info: info(libc::TLS_CIPHER_AES_GCM_256),
                iv: iv.try_into().ok()?,
                key: key.as_ref().try_into().ok()?,
                salt: *salt,
                rec_seq,
            })
        }
        ConnectionTrafficSecrets::Chacha20Poly1305 { key, iv } => {
            TlsCryptoInfo::Chacha20Poly1305(libc::tls12_crypto_info_chacha20_poly1305 {
                info: info(libc::TLS_CIPHER_CHACHA20_POLY1305),
                iv: iv.as_ref().try_into().ok()?,
                key: key.as_ref().try_into().ok()?,
                salt: [],
                rec_seq,
            })
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::channel::tests::pair;

    #[test]
    fn earlier_records_whole_records_and_pieces_all_count_towards_the_next_key() {
        let (mut channel, _) = pair();
        channel.renew_after(10);
        for _ in 0..2 {
            channel.seal(b"x").unwrap();
        }
        let mut kernel = KernelRecords::new(channel.into_parts().0);
        assert!(!kernel.sends(3 * RECORD_BYTES - 1, 5));
        assert!(kernel.sends(1, 1));
    }

    #[test]
    fn a_request_for_a_new_key_survives_the_handover() {
        let (mut ours, mut theirs) = pair();
        ours.arrived(&theirs.ask_for_key()).unwrap();
        assert!(KernelRecords::new(ours.into_parts().0).sends(1, 1));
    }

    #[test]
    fn the_kernel_gets_the_salt_the_rest_of_the_iv_and_a_big_endian_number() {
        let records = pair().0.into_parts().0;
        let [(_, secrets), _] = records.keys().unwrap();
        let ConnectionTrafficSecrets::Aes128Gcm { key, iv } = secrets else {
            panic!("the fastest suite comes first");
        };
        let Some(TlsCryptoInfo::Aes128Gcm(info)) = crypto_info(0x0102, secrets) else {
            panic!("another cipher");
        };
        assert_eq!(&info.key[..], key.as_ref());
        assert_eq!([&info.salt[..], &info.iv[..]].concat(), iv.as_ref());
        assert_eq!(info.rec_seq, [0, 0, 0, 0, 0, 0, 1, 2]);
        let errors = [Errno::EIO, Errno::EBADMSG, Errno::EMSGSIZE, Errno::EPIPE];
        assert_eq!(
            errors.map(KernelRecords::explains),
            [true, true, true, false]
        );
    }
}
