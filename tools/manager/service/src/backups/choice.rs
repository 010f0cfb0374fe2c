//! Decides which backup an operator means. Where that is in doubt, only an id chooses one.

use std::collections::BTreeMap;

use repl_base::Failure;
use repl_base::ui::when::{Clock, TIME_FORMS, When};
use replicator::meta::bookmark::UnixMs;

use super::snapshot::{Origin, Snapshot};

/// The cluster that asks for a backup. A new cluster has no origin, and a spare machine no resource.
#[derive(Default)]
pub struct Reader<'a> {
    pub resource: Option<&'a str>,
    pub origin: Option<Origin>,
}

pub struct Choice<'a> {
    pub snapshot: &'a Snapshot,
    /// A backup that may be of another cluster, though the tags cannot show that.
    pub rival: Option<&'a Snapshot>,
    pub warnings: Vec<String>,
}

#[derive(Debug)]
pub enum Refusal {
    /// Several backups could be meant.
    Doubt(String),
    Other(Failure),
}

impl From<Failure> for Refusal {
    fn from(failure: Failure) -> Self {
        Self::Other(failure)
    }
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Doubt(text) => Self::Failed(text),
            Refusal::Other(failure) => failure,
        }
    }
}

pub fn doubt<'a>(why: &str, between: impl IntoIterator<Item = &'a Snapshot>) -> Refusal {
    let clock = Clock::system();
    let option = |s: &Snapshot| {
        format!(
            "--at {} (cluster {}, {})",
            s.short_id,
            s.cluster_name(),
            clock.time(s.time())
        )
    };
    Refusal::Doubt(format!(
        "{why}: choose {}; replctl restore --list --at ID describes a backup",
        Vec::from_iter(between.into_iter().map(option)).join(" or ")
    ))
}

fn not_found(why: &str) -> Refusal {
    Failure::Failed(format!(
        "{why}; replctl restore --list shows the ids for --at"
    ))
    .into()
}

impl Reader<'_> {
    pub fn owns(&self, snapshot: &Snapshot) -> bool {
        self.origin.as_ref().is_some_and(|own| own.owns(snapshot))
    }

    /// Returns the backup with the id or mark `at`, or the last one before that time. `all` is
    /// sorted by time.
    pub fn choose<'a>(&self, all: &'a [Snapshot], at: Option<&str>) -> Result<Choice<'a>, Refusal> {
        let at = at.unwrap_or("latest").trim();
        if let Some(snapshot) = all.iter().find(|s| s.has_id(at)) {
            return Ok(self.choice(snapshot, &[]));
        }
        let candidates = self.candidates(all)?;
        let marked = Vec::from_iter(candidates.iter().copied().filter(|s| s.has_mark(at)));
        let snapshot = match marked[..] {
            [] => last(&candidates, at)?,
            [one] => one,
            _ => return Err(doubt("several backups have that mark", marked)),
        };
        self.refuse_fork(snapshot, &candidates)?;
        Ok(self.choice(snapshot, &candidates))
    }

    /// Returns the backups of this cluster, or else of the only one, with those of unknown origin.
    fn candidates<'a>(&self, all: &'a [Snapshot]) -> Result<Vec<&'a Snapshot>, Refusal> {
        let empty = || Failure::Failed("the repository has no backups".to_owned());
        let first = &all.first().ok_or_else(empty)?.hostname;
        let resource = self.resource.unwrap_or(first);
        let mut found = Vec::from_iter(all.iter().filter(|s| s.hostname == resource));
        if found.is_empty() {
            return Err(not_found(&format!(
                "the repository has no backup of {resource}"
            )));
        } else if self.resource.is_none() && found.len() < all.len() {
            return Err(not_found("the repository has backups of several resources"));
        } else if found.iter().any(|s| self.owns(s)) {
            found.retain(|s| self.owns(s) || s.cluster().is_none());
        }
        let mut stored = found.clone();
        stored.sort_by_key(|s| s.number());
        let newest = BTreeMap::from_iter(stored.into_iter().map(|s| (s.cluster(), s)));
        if newest.keys().flatten().count() > 1 {
            let why = format!("the repository has backups of several clusters called {resource}");
            return Err(doubt(&why, newest.into_values()));
        }
        Ok(found)
    }

    /// Refuses if two histories ran at the same time, as when a copy of a host was forced.
    fn refuse_fork(&self, chosen: &Snapshot, candidates: &[&Snapshot]) -> Result<(), Refusal> {
        let own = self.origin.as_ref().filter(|own| own.owns(chosen));
        let own = own.map(|own| own.history.as_str());
        if chosen.history().is_none() || chosen.history() == own {
            return Ok(());
        }
        let all = || candidates.iter().copied().filter(|s| s.history().is_some());
        let began = all()
            .filter(|s| s.history() == chosen.history())
            .filter_map(Snapshot::number)
            .min();
        let rival = all().rfind(|s| {
            s.history() != chosen.history()
                && s.number() < chosen.number()
                && (s.history() == own || s.number() > began)
        });
        let why = "both sides of a forced promotion have made backups";
        rival.map_or(Ok(()), |rival| Err(doubt(why, [chosen, rival])))
    }

    fn choice<'a>(&self, snapshot: &'a Snapshot, candidates: &[&'a Snapshot]) -> Choice<'a> {
        let others = || {
            candidates
                .iter()
                .copied()
                .filter(|s| s.id != snapshot.id && s.is_described())
        };
        let (id, mut warnings) = (&snapshot.short_id, Vec::new());
        let rival = if self.owns(snapshot) {
            None
        } else if snapshot.cluster().is_some() {
            let text = format!("another cluster has made backup {id}: check its hosts.");
            warnings.extend(self.origin.as_ref().map(|_| text));
            others().rfind(|s| s.cluster().is_none())
        } else {
            warnings.push(format!(
                "backup {id} does not record its cluster: check that it is yours."
            ));
            others().max_by_key(|s| s.number())
        };
        let is_misdated = |s: &&Snapshot| {
            s.number().is_some() && s.number() < snapshot.number() && s.time() > snapshot.time()
        };
        warnings.extend(others().rfind(is_misdated).map(|s| {
            format!(
                "a clock was wrong: backup {} has a later date, but was stored before {id}.",
                s.short_id
            )
        }));
        Choice {
            snapshot,
            rival,
            warnings,
        }
    }
}

/// Returns the time that `at` names, or `None` for the newest backup.
fn limit(at: &str) -> Result<Option<UnixMs>, Refusal> {
    let when: When = at
        .parse()
        .map_err(|why: &str| Failure::Usage(why.to_owned()))?;
    match when.time(&Clock::system()).map_err(Failure::from)? {
        _ if when.is_latest() => Ok(None),
        None => Err(not_found(&format!(
            "{at:?} is neither a time in a known form, such as {TIME_FORMS}, nor the id of a backup"
        ))),
        time => Ok(time),
    }
}

/// Returns the last backup up to the time `at`.
fn last<'a>(candidates: &[&'a Snapshot], at: &str) -> Result<&'a Snapshot, Refusal> {
    let limit = limit(at)?;
    // The list shows whole seconds.
    let is_early = |s: &&Snapshot| limit.is_none_or(|limit| s.time().0 / 1000 <= limit.0 / 1000);
    let early = || candidates.iter().copied().filter(is_early);
    let (Some(by_date), Some(by_number)) =
        (early().next_back(), early().max_by_key(|s| s.number()))
    else {
        return Err(not_found(&format!(
            "the repository has no backup of this cluster before {at:?}"
        )));
    };
    let now = Clock::system().now();
    let (chosen, rival) = match (by_date.number(), limit) {
        // Only its date places a backup without a number, and a future date is wrong.
        (None, _) => (by_date, early().rfind(|s| s.time() <= now)),
        (_, Some(_)) => (by_number, Some(by_date)),
        (_, None) => (
            by_number,
            early().find(|s| s.number() == by_number.number()),
        ),
    };
    match rival.filter(|rival| rival.id != chosen.id) {
        Some(rival) => Err(doubt(
            "the order of the backups is in doubt, as after a wrong clock",
            [chosen, rival],
        )),
        None => Ok(chosen),
    }
}

#[cfg(test)]
mod tests {
    use super::super::snapshot::examples;
    use super::*;

    /// Returns the id with a `!` for each warning, `?` for a doubt, or `-` for another refusal.
    fn chosen(all: &[Snapshot], history: &str, at: &str) -> String {
        let origin = Origin {
            cluster: history.to_lowercase(),
            history: history.to_owned(),
        };
        let reader = Reader {
            resource: Some("pbx"),
            origin: (!history.is_empty()).then_some(origin),
        };
        match reader.choose(all, Some(at)) {
            Ok(choice) => choice.snapshot.id.clone() + &"!".repeat(choice.warnings.len()),
            Err(Refusal::Doubt(_)) => "?".to_owned(),
            Err(Refusal::Other(_)) => "-".to_owned(),
        }
    }

    fn daily(ids: &str) -> Vec<Snapshot> {
        let days = (1..).zip(ids.split(' '));
        examples(&Vec::from_iter(days.map(|(day, id)| format!("{id}=2020-01-0{day}T02"))).join(","))
    }

    #[test]
    fn no_choice_between_clusters_or_histories_is_silent() {
        for (ids, reader, expected) in [
            ("a1 b2", "a", "a1"),
            ("a1 b2", "", "?"),
            ("a1 b2", "c", "?"),
            ("a1 a2", "", "a2"),
            ("a1 a2", "c", "a2!"),
            ("u1 u2", "", "u2!"),
            ("u1 a1", "", "a1"),
            ("a1 u1", "a", "u1!"),
            ("a1", "A", "a1"),
            ("a1 A2", "", "A2"),
            ("a1 A2", "a", "?"),
            ("a1 A2 a3", "a", "a3"),
            ("a1 A2 a3", "", "?"),
        ] {
            assert_eq!(
                chosen(&daily(ids), reader, "latest"),
                expected,
                "{ids} for {reader}"
            );
        }
    }

    #[test]
    fn a_wrong_clock_never_chooses_an_older_backup() {
        assert_eq!(chosen(&daily("a2 a1"), "a", "latest"), "a2!");
        assert_eq!(chosen(&daily("a2 a1"), "a", "2020-02-01 10:00"), "?");
        assert_eq!(chosen(&daily("a1x a1y"), "a", "latest"), "?");
        let future = examples("u1=2999-01-01T02, a1=2020-01-01T02");
        assert_eq!(chosen(&future, "a", "latest"), "?");
    }

    #[test]
    fn only_an_id_selects_the_backup_of_another_resource_or_cluster() {
        let mut all = daily("a1 a2 b3 u4");
        all[3].hostname = "other".to_owned();
        for (at, expected) in [
            ("latest", "a2"),
            ("b3", "b3!"),
            ("u4", "u4!"),
            ("2020-01-02 02:00:03 UTC", "a2"),
            ("2020-01-02 02:00:02 UTC", "a1"),
            ("2019-01-01 10:00", "-"),
            ("backup 2020-01-02 02:00:00", "a2"),
            ("2020-01-02 02:00:00", "a2"),
            ("backup 2020-01-03 02:00:00", "-"),
            ("backup 2020-01-04 02:00:00", "-"),
            ("a9", "-"),
        ] {
            assert_eq!(chosen(&all, "a", at), expected, "{at}");
        }
        assert_eq!(chosen(&all[3..], "a", "latest"), "-");
        assert!(Reader::default().choose(&all[2..], None).is_err());
    }
}
