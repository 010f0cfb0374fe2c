//! Whether a connection between nodes is encrypted.
//!
//! The first hello goes in the clear, so that nodes of two versions, or with different configs, can tell each other what is wrong. It
//! says whether its sender can encrypt. If both can, what was said so far does not count: TLS begins, each makes sure by the other's
//! certificate who that is, and both say their hellos again.

use replicator::wire::hello::Hello;

use super::Handshake;
use super::identity::Identity;

/// What who has dialled `to` does after its answer: a handshake, or nothing, where the connection stays in the clear.
///
/// # Errors
/// Why it can not go on, and what to do.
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
    // It may have more to say than that.
    Err(match answer.refusal {
        Some(refusal) => format!("the peer refused, without encryption: {refusal}"),
        None => {
            format!("{to} does not use TLS: give it this host's secret (`replctl certs` shows how)")
        }
    })
}
