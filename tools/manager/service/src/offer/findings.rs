//! The texts about the offer.

use std::collections::BTreeMap;
use std::fmt::Display;

use repl_base::ui::output::counted;
use repl_cluster::admin::{Advice, Code, Problem};
use repl_cluster::config::Config;
use repl_cluster::tls::served::Certificate;

use super::{Item, Record};

/// The most names in one text.
const NAMES_MAX: usize = 6;
/// The most certificates that get a finding each.
const CERTIFICATES_MAX: usize = 2;
/// The earliest warning. Clients renew a certificate of 90 days or more with 30 days left.
const WARNING_SECONDS_MAX: u64 = 14 * 86_400;
/// Clients renew a shorter one with at least a third of its lifetime left, so a sixth is overdue.
const LIFETIME_DIVISOR: u64 = 6;

/// The items that share a finding.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Port,
    Reach,
    Certificate,
    Trunk,
    Setting,
}

impl Kind {
    fn of(item: &Item) -> Self {
        match item {
            Item::Port(_) => Self::Port,
            Item::Reach(_) | Item::Audio(_) => Self::Reach,
            Item::Certificate(_) => Self::Certificate,
            Item::Trunk(_)
            | Item::UntestedTrunk(_)
            | Item::Registration(_)
            | Item::Registrations(..) => Self::Trunk,
            Item::Phones | Item::Module(_) => Self::Setting,
        }
    }

    /// Returns the text and the repair.
    fn words(self, host: &str, former: &str, names: &str) -> (String, &'static str) {
        let lacks = |who| format!("on {host} {who} {names}, which worked on {former}");
        match self {
            Self::Port => (
                lacks("phones lack"),
                "find in the server's log why it does not listen there",
            ),
            Self::Reach => (
                format!(
                    "a firewall may keep phones from {host}: no other host reaches {names} there, which worked on {former}"
                ),
                "open these ports in the firewall, and for audio the whole range",
            ),
            Self::Certificate => (
                lacks("phones lack") + "; they get none, or an older or different one",
                "restore the certificate and its key, and restart the server",
            ),
            Self::Trunk => (
                lacks("outside calls lack")
                    + "; an outage of the carrier during the start has the same effect",
                "check the firewall, the routes and DNS, and that the carrier accepts this host",
            ),
            Self::Setting => (
                lacks("the server lacks"),
                "find the missing package, file or database in the server's log",
            ),
        }
    }
}

/// Joins names: `a, b and c`, or `a, b and 7 more`.
fn listed(names: impl IntoIterator<Item = impl Display>) -> String {
    let mut names = Vec::from_iter(names.into_iter().map(|name| name.to_string()));
    if names.len() > NAMES_MAX + 1 {
        let rest = names.split_off(NAMES_MAX).len();
        names.push(format!("{rest} more"));
    }
    match names.as_slice() {
        [first @ .., last] if !first.is_empty() => format!("{} and {last}", first.join(", ")),
        few => few.concat(),
    }
}

fn acceptance(config: &Config, host: &str) -> Advice {
    let text = "or, if nobody needs that, accept the loss";
    Advice::replctl(config, host, text, "service accept")
}

/// Returns a finding for each kind of item that has not returned on `host`.
pub fn losses(config: &Config, record: &Record, host: &str) -> Vec<Problem> {
    let mut kinds = BTreeMap::<_, (&str, Vec<&Item>)>::new();
    for (item, entry) in record.losses(host) {
        let (_, items) = kinds
            .entry(Kind::of(item))
            .or_insert((&entry.host, Vec::new()));
        items.push(item);
    }
    let finding = |(kind, (former, items)): (Kind, (&str, Vec<&Item>))| {
        let (text, repair) = kind.words(host, former, &listed(items));
        let back = (former != host && config.node(former).is_ok()).then(|| {
            let arguments = format!("move {former} --when-idle");
            Advice::replctl(config, host, "or move the service back", &arguments)
        });
        let back = back.filter(|_| config.service.iter().any(|own| own.calls.is_some()));
        Problem::warning(Code::NotOffered, text)
            .with([Advice::manual(host, repair)])
            .with(back)
            .with([acceptance(config, host)])
    };
    kinds.into_iter().map(finding).collect()
}

/// Names the faults of the last run on `host`. Only a start there shows their repair.
pub fn last_choice(
    config: &Config,
    record: &Record,
    host: &str,
    has_failed_drill: bool,
) -> Option<Problem> {
    let text = match listed(record.lacks(host).map(|(item, _)| item)).as_str() {
        "" if !has_failed_drill => return None,
        "" => format!("{host} has failed the last drill"),
        names => format!("when the service last ran on {host}, it lacked {names}"),
    };
    let repair = "repair that before a failover needs this host";
    Some(Problem::warning(Code::LastChoice, text).with([
        Advice::manual(host, repair),
        Advice::replctl(config, host, "test the repair", "drill"),
        acceptance(config, host),
    ]))
}

/// Returns the end of the sentence of [`working`], about the `knocked` ports that are closed.
pub fn blocked<'a>(record: &Record, knocked: impl Iterator<Item = &'a Item>) -> String {
    match listed(knocked.filter(|item| !record.entries.contains_key(*item))).as_str() {
        "" => String::new(),
        names => format!("; closed to the other hosts, and so not compared: {names}"),
    }
}

/// Whether the certificate's renewal is overdue at the Unix time `now`.
pub fn is_overdue(certificate: &Certificate, now: u64) -> bool {
    let lifetime = certificate.ends_at.saturating_sub(certificate.begins_at);
    now + WARNING_SECONDS_MAX.min(lifetime / LIFETIME_DIVISOR) >= certificate.ends_at
}

/// Returns a finding for each certificate that was overdue when the server presented it.
pub fn endings(certificates: &BTreeMap<Item, Certificate>) -> Vec<Problem> {
    let mut overdue = BTreeMap::new();
    for (item, own) in certificates
        .iter()
        .filter(|(_, own)| is_overdue(own, own.read_at))
    {
        overdue.entry(own.ends_at).or_insert((item, own));
    }
    let finding = |(item, own): (&Item, &Certificate)| {
        let verb = if own.read_at > own.ends_at {
            "expired"
        } else {
            "expires"
        };
        let end = jiff::Timestamp::from_second(own.ends_at.cast_signed()).unwrap_or_default();
        let subject = if own.subject.is_empty() {
            "no subject"
        } else {
            &own.subject
        };
        let text = format!(
            "{item} ({subject}) {verb} on {} UTC",
            end.strftime("%F at %H:%M")
        );
        let remedy =
            "renew the certificate, and have the server load it; then repair its automatic renewal";
        Problem::warning(Code::ServedCertificate, text).fix(remedy)
    };
    overdue
        .into_values()
        .take(CERTIFICATES_MAX)
        .map(finding)
        .collect()
}

/// Names the items that have no result on `host`.
pub fn undecided(record: &Record, host: &str) -> String {
    let (knocks, others): (Vec<_>, Vec<_>) =
        record.undecided(host).partition(|item| item.needs_knock());
    let firewall = knocks
        .first()
        .map(|_| "the way from a standby through the firewall".to_owned());
    listed(others.iter().map(ToString::to_string).chain(firewall))
}

/// Counts the items that work on `host`.
pub fn working(record: &Record, host: &str) -> String {
    let mut counts = BTreeMap::<_, u64>::new();
    for item in record
        .entries
        .keys()
        .filter(|item| !record.awaits(item, host))
    {
        let noun = match item {
            Item::Port(_) => "open port",
            Item::Reach(_) | Item::Audio(_) => "reached port",
            Item::Certificate(_) => "certificate",
            Item::Trunk(_) | Item::UntestedTrunk(_) => "trunk",
            Item::Registration(_) | Item::Registrations(..) => "registration",
            Item::Module(_) => "module",
            Item::Phones => continue,
        };
        *counts.entry((Kind::of(item), noun)).or_default() += 1;
    }
    listed(
        counts
            .into_iter()
            .map(|((_, noun), count)| counted(count, noun)),
    )
}
