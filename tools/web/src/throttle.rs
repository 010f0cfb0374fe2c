//! Slows down password guessing without locking out other users.
//!
//! Failed logins are counted per client address. Many users can share an address (NAT, or a proxy
//! that forwards none), so a device that repeats one outdated password delays only itself: a
//! repetition is not a new guess.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use super::client::Address;

/// The number of failures that cause no delay.
const FREE_FAILURES: u32 = 3;
/// The longest delay after a wrong guess.
const DELAY_MAX: Duration = Duration::from_secs(60);
/// A source is forgotten this long after its last failure.
const MEMORY: Duration = Duration::from_secs(600);
const SOURCES_MAX: usize = 1024;
/// The number of wrong credentials that are remembered per source.
const GUESSES_MAX: usize = 16;
/// The number of unfamiliar forwarded addresses that are counted separately. Behind a proxy that
/// does not set the header, a client can invent addresses, so all further addresses share one
/// count.
const FORWARDED_MAX: usize = 4;
/// The number of familiar addresses that are remembered. An address is familiar once a login from
/// it has succeeded.
const FAMILIAR_MAX: usize = 256;

/// A keyed hash of a name and a password.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Guess(pub(super) u64);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    /// A connection's own address, or a forwarded one from which a login has succeeded.
    Address(IpAddr),
    Forwarded(IpAddr),
    OtherForwarded,
}

#[derive(Clone, Copy)]
struct Failures {
    count: u32,
    last: Instant,
}

impl Failures {
    fn none(now: Instant) -> Self {
        Self {
            count: 0,
            last: now,
        }
    }

    fn add(&mut self, now: Instant) {
        (self.count, self.last) = (self.count.saturating_add(1), now);
    }

    fn delay_left(self, now: Instant) -> Duration {
        let delay = match self.count.saturating_sub(FREE_FAILURES) {
            0 => Duration::ZERO,
            n => Duration::from_secs(1 << (n - 1).min(6)).min(DELAY_MAX),
        };
        delay.saturating_sub(now.saturating_duration_since(self.last))
    }
}

struct Record {
    /// Failures with credentials that the source had not tried before.
    distinct: Failures,
    /// Failures of each recent guess, the most recent last.
    guesses: VecDeque<(Guess, Failures)>,
    last: Instant,
    /// Whether a refusal has been logged since the last failure.
    is_reported: bool,
}

/// A login that must wait.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Delayed {
    pub(super) left: Duration,
    /// Whether this is the first refusal in this delay. Only the first is logged, to avoid flooding
    /// the log.
    pub(super) is_first: bool,
}

/// Recent failed logins.
#[derive(Default)]
pub(super) struct Throttle {
    records: BTreeMap<Source, Record>,
    familiar: VecDeque<IpAddr>,
}

impl Throttle {
    /// Decides whether a password may be checked now.
    pub(super) fn admit(
        &mut self,
        from: Address,
        guess: Guess,
        now: Instant,
    ) -> Result<(), Delayed> {
        let source = self.source(from, now);
        let Some(record) = self.records.get_mut(&source) else {
            return Ok(());
        };
        let repeated = record.guesses.iter().find(|(known, _)| *known == guess);
        let own = repeated.map_or(Duration::ZERO, |(_, failures)| failures.delay_left(now));
        let left = own.max(record.distinct.delay_left(now));
        if left.is_zero() {
            return Ok(());
        }
        let is_first = !std::mem::replace(&mut record.is_reported, true);
        Err(Delayed { left, is_first })
    }

    pub(super) fn failed(&mut self, from: Address, guess: Guess, now: Instant) {
        let source = self.source(from, now);
        if self.records.len() == SOURCES_MAX && !self.records.contains_key(&source) {
            let oldest = self.records.iter().min_by_key(|(_, record)| record.last);
            if let Some(oldest) = oldest.map(|(source, _)| *source) {
                self.records.remove(&oldest);
            }
        }
        let record = self.records.entry(source).or_insert(Record {
            distinct: Failures::none(now),
            guesses: VecDeque::new(),
            last: now,
            is_reported: false,
        });
        let known = record.guesses.iter().position(|(known, _)| *known == guess);
        let mut failures = match known.and_then(|index| record.guesses.remove(index)) {
            Some((_, failures)) => failures,
            None => {
                // A device that keeps retrying keeps the record alive, but old typing errors must
                // still expire.
                if now.saturating_duration_since(record.distinct.last) >= MEMORY {
                    record.distinct = Failures::none(now);
                }
                record.distinct.add(now);
                Failures::none(now)
            }
        };
        failures.add(now);
        if record.guesses.len() == GUESSES_MAX {
            record.guesses.pop_front();
        }
        record.guesses.push_back((guess, failures));
        (record.last, record.is_reported) = (now, false);
    }

    /// Records a successful login. The failure count is kept, because an attacker may share the
    /// user's address.
    pub(super) fn succeeded(&mut self, from: Address) {
        let ip = network(from.ip);
        if let Some(record) = self.records.remove(&Source::Forwarded(ip)) {
            self.records.insert(Source::Address(ip), record);
        }
        self.familiar.retain(|known| *known != ip);
        if self.familiar.len() == FAMILIAR_MAX {
            self.familiar.pop_front();
        }
        self.familiar.push_back(ip);
    }

    fn source(&mut self, from: Address, now: Instant) -> Source {
        self.records
            .retain(|_, record| now.saturating_duration_since(record.last) < MEMORY);
        let ip = network(from.ip);
        if !from.is_forwarded || self.familiar.contains(&ip) {
            return Source::Address(ip);
        }
        let sources = self.records.keys();
        let forwarded = sources.filter(|source| matches!(source, Source::Forwarded(_)));
        if forwarded.count() < FORWARDED_MAX || self.records.contains_key(&Source::Forwarded(ip)) {
            Source::Forwarded(ip)
        } else {
            Source::OtherForwarded
        }
    }
}

/// An IPv6 host can pick any address in its /64, so the whole network counts as one address.
fn network(ip: IpAddr) -> IpAddr {
    match ip.to_canonical() {
        IpAddr::V6(ip) => IpAddr::V6((ip.to_bits() >> 64 << 64).into()),
        ip => ip,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RIGHT: Guess = Guess(u64::MAX);

    fn address(n: u32, is_forwarded: bool) -> Address {
        let ip = IpAddr::V4(n.into());
        Address { ip, is_forwarded }
    }

    #[test]
    fn each_new_guess_doubles_the_delay_of_its_address_only() {
        let (mut throttle, now, here) = (Throttle::default(), Instant::now(), address(1, false));
        for (n, seconds) in (0..).zip([0, 0, 0, 1, 2, 4, 8, 16, 32, 60, 60]) {
            throttle.failed(here, Guess(n), now);
            let delay = Duration::from_secs(seconds);
            let left = throttle.admit(here, RIGHT, now).err().map(|d| d.left);
            assert_eq!(left.unwrap_or_default(), delay);
            assert_eq!(throttle.admit(here, RIGHT, now + delay), Ok(()));
        }
        assert!(!throttle.admit(here, RIGHT, now).unwrap_err().is_first);
        assert_eq!(throttle.admit(address(2, false), RIGHT, now), Ok(()));
        throttle.failed(here, Guess(99), now + MEMORY);
        assert_eq!(throttle.admit(here, RIGHT, now + MEMORY), Ok(()));
    }

    #[test]
    fn a_repeated_old_password_delays_only_itself() {
        let (mut throttle, now, shared) = (Throttle::default(), Instant::now(), address(1, false));
        for _ in 0..20 {
            throttle.failed(shared, Guess(1), now);
        }
        assert!(throttle.admit(shared, Guess(1), now).is_err());
        assert_eq!(throttle.admit(shared, RIGHT, now), Ok(()));
    }

    #[test]
    fn invented_forwarded_addresses_gain_few_guesses_and_spare_familiar_users() {
        let (mut throttle, now) = (Throttle::default(), Instant::now());
        throttle.succeeded(address(1000, true));
        let mut checked = 0;
        for n in 0..100 {
            let (from, guess) = (address(n, true), Guess(n.into()));
            if throttle.admit(from, guess, now).is_ok() {
                throttle.failed(from, guess, now);
                checked += 1;
            }
        }
        assert_eq!(checked, 8);
        assert_eq!(throttle.admit(address(1000, true), RIGHT, now), Ok(()));
    }

    #[test]
    fn memory_is_bounded_and_an_ipv6_network_is_one_address() {
        let (mut throttle, now) = (Throttle::default(), Instant::now());
        for n in 0..SOURCES_MAX as u32 + 10 {
            throttle.failed(address(n, false), Guess(0), now);
        }
        assert_eq!(throttle.records.len(), SOURCES_MAX);
        let neighbours = ["2001:db8::1", "2001:db8::2"].map(|ip| network(ip.parse().unwrap()));
        assert_eq!(neighbours[0], neighbours[1]);
    }

    #[test]
    fn old_typing_errors_expire_although_a_device_keeps_retrying() {
        let (mut throttle, now, here) = (Throttle::default(), Instant::now(), address(1, false));
        for n in 0..4 {
            throttle.failed(here, Guess(n), now);
        }
        throttle.failed(here, Guess(0), now + MEMORY / 2);
        throttle.failed(here, Guess(9), now + MEMORY);
        assert_eq!(throttle.admit(here, RIGHT, now + MEMORY), Ok(()));
    }

    #[test]
    fn a_login_keeps_the_failures_of_its_address_and_each_delay_is_logged_once() {
        let (mut throttle, now, here) = (Throttle::default(), Instant::now(), address(1, true));
        for n in 0..4 {
            throttle.failed(here, Guess(n), now);
        }
        throttle.succeeded(here);
        for n in 4..6 {
            let logged = [(); 2].map(|()| throttle.admit(here, RIGHT, now).unwrap_err().is_first);
            assert_eq!(logged, [true, false]);
            throttle.failed(here, Guess(n), now);
        }
    }

    #[test]
    fn a_full_table_forgets_the_source_that_failed_longest_ago() {
        let (mut throttle, now) = (Throttle::default(), Instant::now());
        throttle.failed(address(5000, false), Guess(0), now);
        for n in 0..SOURCES_MAX as u32 {
            throttle.failed(address(n, false), Guess(0), now + Duration::from_secs(1));
        }
        assert!(
            !throttle
                .records
                .contains_key(&Source::Address(address(5000, false).ip))
        );
    }

    #[test]
    fn an_ipv6_network_has_64_bits_and_a_mapped_address_is_ipv4() {
        let of = |ip: &str| network(ip.parse().unwrap()).to_string();
        assert_eq!(of("2001:db8:0:1:8000::1"), "2001:db8:0:1::");
        assert_eq!(of("::ffff:192.0.2.1"), "192.0.2.1");
    }
}
