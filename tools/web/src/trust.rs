//! Authenticates requests and responses between web servers.
//!
//! Each message carries a seal: an HMAC whose key is derived from the password hashes in the
//! config. Anyone who has the config file can therefore create seals. A seal covers a nonce from
//! each side, so it is valid for one request only.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use hmac::{Hmac, KeyInit, Mac};
use repl_base::system::mutex::lock;
use repl_cluster::config::Web;
use sha2::Sha256;

use super::tls::ChannelBinding;

/// How long a nonce stays valid.
const FRESH: Duration = Duration::from_secs(10);
/// The number of used nonces that are remembered to reject replays. Only authenticated requests add
/// entries.
const SEEN_MAX: usize = 4096;

/// The fields of a message that its seal covers.
pub(super) struct Sealed<'a> {
    /// `ask` or `answer`.
    pub(super) kind: &'a str,
    pub(super) from: &'a str,
    pub(super) to: &'a str,
    /// The nonce issued by the server that receives the request.
    pub(super) theirs: &'a str,
    /// The nonce chosen by the sender of the request.
    pub(super) ours: &'a str,
    pub(super) body: &'a [u8],
    /// The channel binding, which ties the seal to one TLS connection.
    pub(super) channel: &'a ChannelBinding,
}

/// The keys and replay state with which this web server authenticates other nodes.
pub(super) struct Trust {
    key: [u8; 32],
    /// The random key that signs nonces. Only this process verifies them.
    own_key: [u8; 32],
    began: Instant,
    seen: Mutex<VecDeque<String>>,
}

impl Trust {
    pub(super) fn new(resource: &str, web: &Web) -> Result<Self, getrandom::Error> {
        let mut own_key = [0; 32];
        getrandom::fill(&mut own_key)?;
        let mut parts = vec![resource.as_bytes()];
        for (name, hash) in &web.passwords {
            parts.extend([name.as_bytes(), hash.as_bytes()]);
        }
        Ok(Self {
            key: mac(b"replicator web nodes", &parts),
            own_key,
            began: Instant::now(),
            seen: Mutex::default(),
        })
    }

    /// Issues a nonce that is valid for one request within `FRESH`. Nonces are signed instead of
    /// stored, so a client that requests many uses no memory.
    pub(super) fn nonce(&self) -> Result<String, getrandom::Error> {
        let at = self.began.elapsed().as_millis();
        let text = format!("{at}.{}", random()?);
        Ok(format!("{text}.{}", self.own_seal(&text)))
    }

    fn own_seal(&self, text: &str) -> String {
        sign(&self.own_key, text)
    }

    /// Returns a short public identifier for `text` that differs between clusters.
    pub(super) fn label(&self, text: &str) -> String {
        hex::encode(&mac(&self.key, &[b"label", text.as_bytes()])[..4])
    }

    fn is_fresh(&self, nonce: &str) -> bool {
        let Some((text, seal)) = nonce.rsplit_once('.') else {
            return false;
        };
        let at = text.split('.').next().and_then(|at| at.parse().ok());
        let age = at.and_then(|at| self.began.elapsed().checked_sub(Duration::from_millis(at)));
        is_equal(&self.own_seal(text), seal) && age.is_some_and(|age| age < FRESH)
    }

    pub(super) fn seal(&self, what: &Sealed<'_>) -> String {
        let parts = [what.kind, what.from, what.to, what.theirs, what.ours].map(str::as_bytes);
        let mut parts = parts.to_vec();
        parts.extend([what.body, &what.channel.0]);
        hex::encode(mac(&self.key, &parts))
    }

    /// Whether a response carries a valid seal.
    pub(super) fn is_answer(&self, what: &Sealed<'_>, seal: &str) -> bool {
        is_equal(&self.seal(what), seal)
    }

    /// Whether a request carries a valid seal and a fresh, unused nonce. If so, marks the nonce as
    /// used.
    pub(super) fn is_question(&self, what: &Sealed<'_>, seal: &str) -> bool {
        if !self.is_fresh(what.theirs) || !is_equal(&self.seal(what), seal) {
            return false;
        }
        let mut seen = lock(&self.seen);
        if seen.iter().any(|nonce| nonce == what.theirs) {
            return false;
        }
        if seen.len() == SEEN_MAX {
            seen.pop_front();
        }
        seen.push_back(what.theirs.to_owned());
        true
    }
}

/// The HMAC of a text, in hexadecimal.
pub(super) fn sign(key: &[u8], text: &str) -> String {
    hex::encode(mac(key, &[text.as_bytes()]))
}

/// Returns the HMAC of `parts`, each prefixed with its length.
fn mac(key: &[u8], parts: &[&[u8]]) -> [u8; 32] {
    // HMAC accepts keys of any length.
    let Ok(mut mac) = Hmac::<Sha256>::new_from_slice(key) else {
        unreachable!("an HMAC takes every key")
    };
    for part in parts {
        mac.update(&(part.len() as u64).to_le_bytes());
        mac.update(part);
    }
    mac.finalize().into_bytes().into()
}

/// Compares two strings in constant time, so that timing does not reveal where they differ.
pub(super) fn is_equal(a: &str, b: &str) -> bool {
    let differs = |(a, b): (u8, u8)| a ^ b;
    a.len() == b.len()
        && a.bytes()
            .zip(b.bytes())
            .map(differs)
            .fold(0, |all, one| all | one)
            == 0
}

/// The length of a result of [`random`].
pub(super) const RANDOM_CHARS: usize = 64;

/// Returns 256 cryptographically random bits, in hexadecimal.
pub(super) fn random() -> Result<String, getrandom::Error> {
    let mut bytes = [0; RANDOM_CHARS / 2];
    getrandom::fill(&mut bytes)?;
    Ok(hex::encode(bytes))
}

#[cfg(test)]
mod tests {
    use repl_cluster::config::WebRead;

    use super::*;

    fn trust(hash: &str) -> Trust {
        trust_of("pbx", "anna", hash)
    }

    fn trust_of(resource: &str, user: &str, hash: &str) -> Trust {
        let web = Web {
            read: WebRead::Login,
            passwords: vec![(user.into(), hash.into())],
            services: vec![],
            phones: None,
            cert: None,
            key: None,
        };
        Trust::new(resource, &web).unwrap()
    }

    #[test]
    fn only_who_has_the_same_file_can_ask_and_only_once() {
        let (a, b, stranger) = (trust("$1"), trust("$1"), trust("$2"));
        let nonce = b.nonce().unwrap();
        let question = Sealed {
            kind: "ask",
            from: "a",
            to: "b",
            theirs: &nonce,
            ours: "1",
            body: b"stop",
            channel: &ChannelBinding(vec![1]),
        };
        let seal = a.seal(&question);
        assert!(!b.is_question(&question, &stranger.seal(&question)));
        assert!(!b.is_question(
            &Sealed {
                body: b"start",
                ..question
            },
            &seal
        ));
        assert!(!b.is_question(
            &Sealed {
                to: "c",
                ..question
            },
            &seal
        ));
        // A man in the middle has a separate connection to each side, so the channel bindings
        // differ.
        let elsewhere = Sealed {
            channel: &ChannelBinding(vec![2]),
            ..question
        };
        assert!(!b.is_question(&elsewhere, &seal));
        assert!(!b.is_question(&question, ""));
        assert!(b.is_question(&question, &seal));
        assert!(!b.is_question(&question, &seal), "again");
        // A request's seal is not valid for a response, and a nonce from another process is
        // rejected.
        assert!(!a.is_answer(
            &Sealed {
                kind: "answer",
                ..question
            },
            &seal
        ));
        let foreign = a.nonce().unwrap();
        let question = Sealed {
            theirs: &foreign,
            ..question
        };
        assert!(!b.is_question(&question, &a.seal(&question)));
        let old = format!("{}.x", u64::MAX);
        assert!(!b.is_fresh(&old) && !b.is_fresh(&format!("{old}.{}", b.own_seal(&old))));
    }

    #[test]
    fn another_resource_or_user_with_the_same_password_has_another_key() {
        assert_ne!(trust("$1").key, trust_of("pbx2", "anna", "$1").key);
        assert_ne!(trust("$1").key, trust_of("pbx", "bert", "$1").key);
        assert_ne!(trust("$1").key, trust_of("pbxa", "nna", "$1").key);
    }

    #[test]
    fn texts_are_equal_only_in_every_byte_and_in_length() {
        assert_eq!(
            ["abc", "xbc", "abx", "bac", "ab", "abcd"].map(|text| is_equal("abc", text)),
            [true, false, false, false, false, false]
        );
    }

    #[test]
    fn a_nonce_expires() {
        let mut trust = trust("$1");
        let nonce = trust.nonce().unwrap();
        trust.began -= FRESH;
        assert!(!trust.is_fresh(&nonce));
    }
}
