//! Decides whether a connection between nodes is encrypted.
//!
//! The first hello is sent in cleartext, so that nodes with different versions or configs can
//! report the mismatch. It states whether its sender supports encryption. If both do, they discard
//! the cleartext hellos, start TLS, authenticate each other by certificate, and exchange the hellos
//! again.

use replicator::wire::hello::Hello;

use super::Handshake;
use super::identity::Identity;

/// Decides the next step of the node that dialled `to` and received `answer`. Returns the TLS
/// handshake to run, or `None` if the connection stays unencrypted.
///
/// # Errors
/// Returns the reason and the remedy if the connection must be closed.
pub fn after_answer(
    identity: Option<&Identity>,
    accepts_clear: bool,
    to: &str,
    answer: &Hello,
) -> Result<Option<Handshake>, String> {
    let Some(identity) = identity else {
        return Ok(None);
    };
    if answer.encrypts {
        let config = identity.client().map_err(|error| error.to_string())?;
        let handshake = Handshake::client(config, Identity::name_of(to));
        return handshake.map(Some).map_err(|error| error.to_string());
    }
    if accepts_clear {
        return Ok(None);
    }
    // The peer's own reason for refusing is more specific than the missing encryption.
    Err(match answer.refusal {
        Some(refusal) => format!("the peer refused, without encryption: {refusal}"),
        None => {
            format!("{to} does not use TLS: give it this host's secret (`replctl certs` shows how)")
        }
    })
}
