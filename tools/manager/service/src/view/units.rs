//! Asks systemd for the service's units: once, or after each change.

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use repl_base::system::mutex::lock;
use repl_base::system::step;
use repl_base::system::systemd::{self, Properties, Property, bus::Stamp};

use super::ServiceUnits;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause between two searches on a host without a bus, or after a failure.
const PERIOD: Duration = Duration::from_secs(10);
/// The pause between two searches while systemd announces no change.
const FULL_LOOK: Duration = Duration::from_secs(60);

/// The watches of one list share a search, so a further observer costs systemd nothing.
static NEWEST: Mutex<Weak<Search>> = Mutex::new(Weak::new());

type Reaction = dyn Fn(&ServiceUnits) + Send + Sync;

/// Returns these properties of each unit.
pub fn show(properties: &[Property], units: &[impl AsRef<str>]) -> Result<Vec<Properties>, String> {
    systemd::show(properties, units, ANSWER_TIMEOUT, &|| false)
}

pub fn find(listed: &[String]) -> Result<ServiceUnits, String> {
    ServiceUnits::find(listed, show)
}

/// The thread of a search ends after its last [`Watch`].
struct Search {
    units: Mutex<ServiceUnits>,
    reactions: Mutex<Vec<Weak<Reaction>>>,
}

impl Search {
    /// Returns the pause until the next turn. After a failure the last result stays.
    fn turn(&self, stamp: Stamp) -> Duration {
        let known = lock(&self.units).clone();
        let Ok(found) = find(known.listed()) else {
            return PERIOD;
        };
        if found != known {
            lock(&self.units).clone_from(&found);
            for react in lock(&self.reactions).iter().filter_map(Weak::upgrade) {
                react(&found);
            }
        }
        if stamp.is_current(FULL_LOOK) {
            FULL_LOOK
        } else {
            PERIOD
        }
    }
}

/// Keeps the units current, for a thread that must not wait for systemd.
pub struct Watch {
    search: Arc<Search>,
    _reaction: Arc<Reaction>,
}

impl Watch {
    /// Calls `react` now, and after each change. `log` gets the reason if no search can start.
    pub fn start(
        listed: &[String],
        log: impl FnOnce(String),
        react: impl Fn(&ServiceUnits) + Send + Sync + 'static,
    ) -> Self {
        let mut newest = lock(&NEWEST);
        let running = newest
            .upgrade()
            .filter(|search| lock(&search.units).listed() == listed);
        let search = running.unwrap_or_else(|| {
            let search = Arc::new(Search {
                units: Mutex::new(ServiceUnits::without_members(listed)),
                reactions: Mutex::default(),
            });
            let wanted = Arc::downgrade(&search);
            match step::spawn("members", move || repeat(&wanted)) {
                Ok(_) => *newest = Arc::downgrade(&search),
                Err(why) => log(why),
            }
            search
        });
        let reaction: Arc<Reaction> = Arc::new(react);
        lock(&search.reactions).push(Arc::downgrade(&reaction));
        reaction(&lock(&search.units));
        Self {
            search,
            _reaction: reaction,
        }
    }

    /// The members are missing until systemd has answered once.
    pub fn current(&self) -> ServiceUnits {
        lock(&self.search.units).clone()
    }
}

fn repeat(wanted: &Weak<Search>) {
    loop {
        let stamp = Stamp::now();
        let Some(pause) = wanted.upgrade().map(|search| search.turn(stamp)) else {
            return;
        };
        stamp.await_change(pause);
    }
}
