//! The facts about one host that mean something only beside those of another, such as the checksum
//! of `odbc.ini`. `node/observers` collects them, and `verdict/rules` compares them.

pub mod needs;
pub mod pacemaker;
pub mod topics;

use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::line::{FACT_BYTES_MAX, bounded_line};

/// The most JSON in all facts of a host, which must fit into one line.
const BYTES_MAX: usize = 48 << 10;
/// How long an observer may be overdue before its fact is unknown.
const GRACE: Duration = Duration::from_secs(60);

const TOO_LARGE: &str = "there are too many";
pub(crate) const OTHER_VERSION: &str = "its version of repld does not report them";

/// An observer's result, or the reason why it has none.
pub type Seen<T = Value> = Result<T, String>;

/// A kind of fact, whose values have the type `T`.
#[derive(Debug)]
pub struct Topic<T> {
    /// The name on the wire. A value with a new meaning needs a new name.
    pub name: &'static str,
    /// The words for the operator.
    pub(crate) words: &'static str,
    /// The longest pause between two observations.
    pub(crate) period: Duration,
    value: PhantomData<fn() -> T>,
}

impl<T> Topic<T> {
    const fn new(name: &'static str, words: &'static str, period_seconds: u64) -> Self {
        Self {
            name,
            words,
            period: Duration::from_secs(period_seconds),
            value: PhantomData,
        }
    }
}

/// Converts an observer's result to its form on the wire.
pub fn encode(seen: Seen<impl Serialize>) -> Seen {
    let value = seen.and_then(|value| serde_json::to_value(value).map_err(|e| e.to_string()));
    match value {
        Ok(value) if value.to_string().len() > FACT_BYTES_MAX => Err(TOO_LARGE.to_owned()),
        other => other.map_err(|why| bounded_line(&why)),
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Fact {
    age_seconds: u64,
    seen: Seen,
}

/// The facts of one host, by topic.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Facts(BTreeMap<String, Fact>);

impl Facts {
    /// Adds a fact that has just been observed.
    pub fn set<T: Serialize>(&mut self, topic: &Topic<T>, seen: Seen<T>) {
        self.insert(topic.name, Duration::ZERO, encode(seen));
    }

    pub fn insert(&mut self, topic: &str, age: Duration, seen: Seen) {
        let age_seconds = age.as_secs();
        self.0.insert(topic.to_owned(), Fact { age_seconds, seen });
    }

    /// Whether the host's version has an observer for the topic.
    pub(crate) fn has<T>(&self, topic: &Topic<T>) -> bool {
        self.0.contains_key(topic.name)
    }

    /// Returns a fact, or the reason why it is unknown. There is no way to read an old one.
    pub fn get<T: DeserializeOwned>(&self, topic: &Topic<T>) -> Seen<T> {
        let other_version = || OTHER_VERSION.to_owned();
        let fact = self.0.get(topic.name).ok_or_else(other_version)?;
        if fact.age_seconds > (topic.period + GRACE).as_secs() {
            return Err("reading them hangs; check its disks and mounts".to_owned());
        }
        T::deserialize(fact.seen.as_ref()?).map_err(|_| other_version())
    }

    /// Whether both have the same results, whatever their ages.
    pub fn agree_with(&self, other: &Self) -> bool {
        let results = [self, other].map(|all| all.0.iter().map(|(name, fact)| (name, &fact.seen)));
        let [own, theirs] = results;
        own.eq(theirs)
    }

    /// Replaces the facts that do not fit into a line with that reason.
    pub fn bounded(mut self) -> Self {
        let mut left_bytes = BYTES_MAX;
        for fact in self.0.values_mut() {
            let bytes = fact
                .seen
                .as_ref()
                .map_or(0, |value| value.to_string().len());
            match left_bytes.checked_sub(bytes) {
                Some(left) => left_bytes = left,
                None => fact.seen = Err(TOO_LARGE.to_owned()),
            }
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: Topic<String> = Topic::new("text", "texts", 10);

    #[test]
    fn a_fact_that_is_missing_old_or_of_another_type_is_unknown() {
        let mut facts = Facts::default();
        assert!(facts.get(&TEXT).is_err());
        for (seconds, seen, is_known) in [
            (70, encode(Ok("a")), true),
            (71, encode(Ok("a")), false),
            (0, encode(Ok(7)), false),
            (0, encode(Ok("a".repeat(FACT_BYTES_MAX))), false),
        ] {
            facts.insert(TEXT.name, Duration::from_secs(seconds), seen);
            assert_eq!(facts.get(&TEXT).is_ok(), is_known);
        }
    }

    #[test]
    fn the_facts_of_a_host_fit_into_a_line() {
        let mut facts = Facts::default();
        for topic in 0..20 {
            let seen = encode(Ok("a".repeat(FACT_BYTES_MAX - 2)));
            facts.insert(&topic.to_string(), Duration::ZERO, seen);
        }
        assert!(crate::admin::to_line(&facts.bounded()).is_some());
    }
}
