//! Checks names and passwords, one at a time, and logs the result.

use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use argon2::Argon2;
use argon2::password_hash::phc::PasswordHash;
use argon2::password_hash::{PasswordHasher, PasswordVerifier};
use repl_base::system::mutex::lock;
use repl_base::text::{Priority, log};
use tokio::sync::Semaphore;
use unicode_normalization::UnicodeNormalization;

use super::client::Address;
use super::throttle::{Guess, Throttle};

/// The longest password, in bytes.
pub(super) const PASSWORD_BYTES_MAX: usize = 1024;
/// How long a login waits for the checks ahead of it.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(20);

/// Why a login failed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Refused {
    #[error("The name or password is wrong.")]
    Wrong,
    #[error("Too many failed logins from your address. Try again in {} s.", .0.as_secs() + 1)]
    Early(Duration),
    #[error("The server is busy with other logins. Try again.")]
    Busy,
}

/// Checks logins against the users in the config.
pub(super) struct Logins {
    /// Names with their password hashes.
    passwords: Vec<(String, String)>,
    throttle: Mutex<Throttle>,
    guess_key: RandomState,
    /// One check runs at a time, because each takes 19 MiB and a CPU.
    turn: Arc<Semaphore>,
}

impl Logins {
    pub(super) fn new(passwords: &[(String, String)]) -> Arc<Self> {
        Arc::new(Self {
            passwords: passwords.to_vec(),
            throttle: Mutex::default(),
            guess_key: RandomState::new(),
            turn: Arc::new(Semaphore::new(1)),
        })
    }

    /// Checks a login and returns the user's name as the config spells it.
    pub(super) async fn check(
        self: &Arc<Self>,
        name: &str,
        password: String,
        from: Address,
    ) -> Result<String, Refused> {
        let guess = Guess(self.guess_key.hash_one((name, &password)));
        self.admit(from, guess)?;
        let turn = tokio::time::timeout(QUEUE_TIMEOUT, Arc::clone(&self.turn).acquire_owned());
        let Ok(Ok(turn)) = turn.await else {
            return Err(Refused::Busy);
        };
        // Guesses that were ahead in the queue may have started a delay.
        self.admit(from, guess)?;
        let (logins, name) = (Arc::clone(self), name.to_owned());
        // The thread records the result before it releases the permit, even if the client has
        // disconnected.
        let checked = tokio::task::spawn_blocking(move || {
            let _turn = turn;
            logins.verify(&name, &password, from, guess)
        });
        checked.await.unwrap_or(Err(Refused::Busy))
    }

    fn admit(&self, from: Address, guess: Guess) -> Result<(), Refused> {
        let admitted = lock(&self.throttle).admit(from, guess, Instant::now());
        admitted.map_err(|delayed| {
            if delayed.is_first {
                let (ip, seconds) = (from.ip, delayed.left.as_secs() + 1);
                log(
                    Priority::Warning,
                    &format!("login refused from {ip}: too many failures, delay {seconds} s"),
                );
            }
            Refused::Early(delayed.left)
        })
    }

    fn verify(
        &self,
        name: &str,
        password: &str,
        from: Address,
        guess: Guess,
    ) -> Result<String, Refused> {
        let (user, ip) = (self.user(name), from.ip);
        // Check a hash even for an unknown name, so that timing does not reveal which names exist.
        let hash = user.or(self.passwords.first()).map(|(_, hash)| hash);
        let is_right = hash.is_some_and(|hash| is_password(hash, password));
        match user {
            Some((name, _)) if is_right => {
                lock(&self.throttle).succeeded(from);
                eprintln!("replctl: login accepted from {ip}: user {name}");
                return Ok(name.clone());
            }
            Some((name, _)) => log(
                Priority::Warning,
                &format!("login failed from {ip}: wrong password for {name}"),
            ),
            // The name is not logged, because it may be a password typed into the wrong field.
            None => log(
                Priority::Warning,
                &format!("login failed from {ip}: unknown user"),
            ),
        }
        lock(&self.throttle).failed(from, guess, Instant::now());
        Err(Refused::Wrong)
    }

    /// Finds a user, ignoring case and surrounding spaces. Phone keyboards capitalise the name and
    /// append a space.
    fn user(&self, name: &str) -> Option<&(String, String)> {
        let (name, users) = (name.trim(), || self.passwords.iter());
        let exact = users().find(|(known, _)| known == name);
        exact.or_else(|| users().find(|(known, _)| known.eq_ignore_ascii_case(name)))
    }
}

/// Whether `password` matches `hash`. The password is tried as typed, without surrounding spaces
/// from pasting, and in both Unicode normal forms: keyboards send `ü` as one code point or as two.
fn is_password(hash: &str, password: &str) -> bool {
    let Ok(hash) = PasswordHash::new(hash) else {
        return false;
    };
    let mut spellings: Vec<String> = Vec::new();
    for text in [password, password.trim()] {
        for spelling in [text.to_owned(), text.nfc().collect(), text.nfd().collect()] {
            if !spellings.contains(&spelling) {
                spellings.push(spelling);
            }
        }
    }
    let verify = |text: &String| Argon2::default().verify_password(text.as_bytes(), &hash);
    spellings.iter().any(|text| verify(text).is_ok())
}

/// Hashes a password for the config file.
///
/// # Errors
/// The system has no random numbers for the salt.
pub(super) fn hash(password: &str) -> Result<String, String> {
    let mut salt = [0; 16];
    getrandom::fill(&mut salt).map_err(|error| error.to_string())?;
    let hash: Result<PasswordHash, _> =
        Argon2::default().hash_password_with_salt(password.as_bytes(), &salt);
    hash.map(|hash| hash.to_string())
        .map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_exact_spelling_of_a_name_comes_before_another_case() {
        let logins = Logins::new(&["anna", "Anna"].map(|name| (name.to_owned(), String::new())));
        assert_eq!(
            [" Anna ", "ANNA"].map(|name| &*logins.user(name).unwrap().0),
            ["Anna", "anna"]
        );
    }

    #[test]
    fn the_announced_delay_is_never_too_short() {
        assert!(
            Refused::Early(Duration::from_millis(1500))
                .to_string()
                .ends_with("in 2 s.")
        );
    }
}
