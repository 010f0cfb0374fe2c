//! The advised operations and settings. `replctl pacemaker` prints them, and `replctl check` judges
//! by them.

use crate::cib::{self, is_true};
use crate::xml::Element;

/// One operation of a resource.
#[derive(Clone, Copy)]
pub(crate) struct Operation {
    pub(crate) name: &'static str,
    /// Zero unless the operation recurs.
    pub(crate) interval_s: u64,
    pub(crate) timeout_s: u64,
    /// The shortest time-out that gets no warning, and the harm of a shorter one.
    pub(crate) least: (u64, &'static str),
    pub(crate) role: Option<&'static str>,
    /// Whether the monitor writes to the file system.
    pub(crate) writes: bool,
    /// The harm if the operation is missing.
    pub(crate) if_missing: Option<&'static str>,
}

/// Pacemaker's time-out for an operation that has none.
const TIMEOUT_DEFAULT_S: u64 = 20;

const ANY: (u64, &str) = (0, "");
const STARTS: (u64, &str) = (TIMEOUT_DEFAULT_S, "a slow start bans the host");
const STOPS: (u64, &str) = (TIMEOUT_DEFAULT_S, "a slow stop gets the host fenced");
const ANSWERS: (u64, &str) = (10, "a short pause restarts the service");
const UNWATCHED: &str = "Pacemaker shows it as started after it has died";
const RESERVATION_S: u64 = repl_cluster::restart::RESERVATION_MS_DEFAULT as u64 / 1000;
const OUTLASTS_RESTART: (u64, &str) = (
    RESERVATION_S,
    "it can fail while it waits for a lease or for replctl restart",
);

const fn action(name: &'static str, timeout_s: u64, least: (u64, &'static str)) -> Operation {
    Operation {
        name,
        interval_s: 0,
        timeout_s,
        least,
        role: None,
        writes: false,
        if_missing: None,
    }
}

const fn monitor(interval_s: u64, timeout_s: u64, if_missing: Option<&'static str>) -> Operation {
    Operation {
        interval_s,
        if_missing,
        ..action("monitor", timeout_s, ANSWERS)
    }
}

pub(crate) const VOLUME: &[Operation] = &[
    action("start", 60, STARTS),
    action("stop", 60, OUTLASTS_RESTART),
    action("promote", 90, OUTLASTS_RESTART),
    action("demote", 60, OUTLASTS_RESTART),
    action("notify", 20, ANY),
    Operation {
        role: Some("Promoted"),
        ..monitor(3, 20, Some("Pacemaker never notices a failed Primary"))
    },
    Operation {
        role: Some("Unpromoted"),
        ..monitor(
            4,
            20,
            Some("a standby that has caught up gets no promotion score"),
        )
    },
];
pub(crate) const DEVICE: &[Operation] = &[
    action("start", 40, STARTS),
    action("stop", 40, STOPS),
    monitor(3, 20, Some("Pacemaker never notices a dead device")),
];
/// The monitor that writes detects an ext4 that has become read-only.
pub(crate) const FILE_SYSTEM: &[Operation] = &[
    action("start", 60, STARTS),
    action("stop", 60, STOPS),
    monitor(10, 40, None),
    Operation {
        writes: true,
        least: (3600, "its wait for a majority counts as a failure"),
        ..monitor(30, 24 * 3600, None)
    },
];
pub(crate) const ADDRESS: &[Operation] = &[
    action("start", 20, ANY),
    action("stop", 20, ANY),
    monitor(5, 20, None),
];
pub(crate) const SOURCE: &[Operation] = &[
    action("start", 20, ANY),
    action("stop", 20, ANY),
    monitor(10, 20, None),
];
/// systemd's own limit for a start or a stop is 90 s.
pub(crate) const UNIT: &[Operation] = &[
    action("start", 100, STARTS),
    action("stop", 100, STOPS),
    monitor(5, 100, Some(UNWATCHED)),
];
/// Any address or server. Only its agent knows how long a start or a stop takes.
pub(crate) const OTHER: &[Operation] = &[monitor(10, 60, Some(UNWATCHED))];
pub(crate) const RESET: &[Operation] = &[UNIT[0], UNIT[1], monitor(30, 100, None)];
pub(crate) const FENCE: &[Operation] = &[monitor(30, 20, None)];

/// The place of a setting.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Place {
    Property,
    /// A default of all resources, or else a meta attribute of each of ours.
    Default,
    /// A meta attribute of the promotable clone.
    Clone,
    /// A meta attribute of the service's group.
    Group,
    /// A meta attribute of the device of `fence_repl`.
    Fence,
}

/// The clusters in which a setting matters.
#[derive(Clone, Copy)]
pub(crate) enum Scope {
    All,
    /// Those that fence with `fence_repl`.
    OurFence,
    /// Those in which no other fence stops the host.
    OnlyOurFence,
}

#[derive(Clone, Copy)]
pub(crate) struct Test {
    pub(crate) scope: Scope,
    /// Gets an empty text for a setting that is absent.
    pub(crate) is_sound: fn(&str) -> bool,
    pub(crate) harm: &'static str,
}

#[derive(Clone, Copy)]
pub(crate) struct Setting {
    pub(crate) place: Place,
    /// The name up to Pacemaker 3.0.1, and the later one.
    pub(crate) names: [&'static str; 2],
    pub(crate) value: &'static str,
    /// `None` for tuning, and for a setting whose rule also looks at others.
    pub(crate) test: Option<Test>,
}

/// The names of the installed Pacemaker. The number is an index of [`Setting::names`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Names {
    #[default]
    Stonith = 0,
    Fencing = 1,
}

impl Names {
    pub(crate) fn of(version: [u32; 3]) -> Self {
        if version >= [3, 0, 2] {
            Self::Fencing
        } else {
            Self::Stonith
        }
    }
}

const fn setting(place: Place, name: &'static str, value: &'static str) -> Setting {
    Setting {
        place,
        names: [name; 2],
        value,
        test: None,
    }
}

impl Setting {
    const fn renamed(self, name: &'static str) -> Self {
        Self {
            names: [self.names[0], name],
            ..self
        }
    }

    const fn tested(self, scope: Scope, is_sound: fn(&str) -> bool, harm: &'static str) -> Self {
        Self {
            test: Some(Test {
                scope,
                is_sound,
                harm,
            }),
            ..self
        }
    }

    pub(crate) fn name(&self, names: Names) -> &'static str {
        self.names[names as usize]
    }

    /// Returns the name that a property already has in this cluster, or else that of the version.
    pub(crate) fn name_in(&self, cib: &Element, names: Names) -> &'static str {
        self.property(cib)
            .map_or(self.name(names), |(name, _)| name)
    }

    /// Returns the name and the value of a property. The later name wins.
    pub(crate) fn property<'a>(&self, cib: &'a Element) -> Option<(&'static str, &'a str)> {
        let mut names = self.names.into_iter().rev();
        names.find_map(|name| Some((name, cib::property(cib, name)?)))
    }
}

pub(crate) const FENCING: Setting =
    setting(Place::Property, "stonith-enabled", "true").renamed("fencing-enabled");
pub(crate) const FENCE_TIMEOUT: Setting = setting(Place::Property, "stonith-timeout", "60s")
    .renamed("fencing-timeout")
    .tested(
        Scope::OurFence,
        |value| cib::seconds(value).is_none_or(|seconds| seconds >= 30),
        "a fence can time out while it waits for the lease, which blocks the failover",
    );
/// Keeps the service where it is when another host returns.
pub(crate) const STICKINESS: Setting = setting(Place::Default, "resource-stickiness", "200");
/// Lets a failed resource return to its host.
pub(crate) const FAILURE_TIMEOUT: Setting = setting(Place::Default, "failure-timeout", "180s");
/// A change of the fence device restarts every resource that requires unfencing, which is the
/// default. The service needs no such order, because a fenced node gets no promotion score.
pub(crate) const REQUIRES: Setting = setting(Place::Default, "requires", "fencing");
pub(crate) const NO_QUORUM: Setting = setting(Place::Property, "no-quorum-policy", "freeze").tested(
    Scope::OnlyOurFence,
    |value| ["freeze", "suicide", "fence"].contains(&value),
    "a host without a majority tries to stop or start resources whose I/O waits, and gets fenced",
);
pub(crate) const FENCE_ACTION: Setting =
    setting(Place::Property, "stonith-action", "reboot").renamed("fencing-action");
/// With these two, the standby of two hosts waits before it fences the host that serves. The delay
/// must outlast a power-off by the other side.
pub(crate) const RACE_DELAY: Setting = setting(Place::Property, "priority-fencing-delay", "10s");
/// After ten failed fences, Pacemaker tries the next one only when this time has passed.
pub(crate) const RECHECK: Setting = setting(Place::Property, "cluster-recheck-interval", "60s");
pub(crate) const PRIORITY: Setting = setting(Place::Clone, "priority", "1");

pub(crate) const SETTINGS: [Setting; 12] = [
    setting(Place::Fence, "provides", "unfencing").tested(
        Scope::OurFence,
        |value| value == "unfencing",
        "a fenced host can never be promoted again",
    ),
    setting(Place::Fence, "requires", "quorum"),
    setting(Place::Clone, "promotable", "true").tested(Scope::All, is_true, "no node is promoted"),
    setting(Place::Clone, "promoted-max", "1").tested(
        Scope::All,
        |value| ["", "1"].contains(&value),
        "Pacemaker does not promote exactly one node",
    ),
    setting(Place::Clone, "notify", "true"),
    setting(Place::Clone, "interleave", "true"),
    // If a resource runs twice, Pacemaker stops the unexpected instance instead of both.
    setting(Place::Group, "multiple-active", "stop_unexpected"),
    FENCE_TIMEOUT,
    NO_QUORUM,
    setting(Place::Property, "fence-reaction", "panic")
        .renamed("fencing-reaction")
        .tested(
            Scope::OnlyOurFence,
            |value| value == "panic",
            "Pacemaker exits on a fenced host, and leaves its address up",
        ),
    // Hosts that boot together wait 2 s instead of 20 s.
    setting(Place::Property, "dc-deadtime", "2s"),
    RECHECK,
];

/// Describes the change of a setting that applies to the whole cluster.
pub(crate) fn change(kind: &str, name: &str, old: Option<&str>, new: &str) -> String {
    format!(
        "the cluster's {kind} {name} from {} to {new}",
        old.unwrap_or("unset")
    )
}

/// Returns the time-out of an operation, or else the default one.
pub(crate) fn timeout_s(cib: &Element, op: Option<&Element>) -> Option<u64> {
    let own = op.and_then(|op| match op.get("timeout") {
        "" => cib::own_meta(op, "timeout"),
        text => Some(text),
    });
    let text = own.or_else(|| cib::in_section(cib, "op_defaults", "timeout"));
    text.map_or(Some(TIMEOUT_DEFAULT_S), cib::seconds)
}

/// Returns the longest time-out of any fence, start or stop. Pacemaker forgets a failure that
/// expires during one of them.
pub(crate) fn longest_action_s(cib: &Element) -> u64 {
    let fence = FENCE_TIMEOUT
        .property(cib)
        .map_or(FENCE_TIMEOUT.value, |(_, value)| value);
    let actions = cib
        .all()
        .filter(|e| e.tag == "op" && e.get("name") != "monitor");
    let timeouts = actions.map(Some).chain([None]).map(|op| timeout_s(cib, op));
    timeouts
        .chain([cib::seconds(fence)])
        .flatten()
        .max()
        .unwrap_or(0)
}

/// Returns the seconds of a `failure-timeout` that can end during an action. Zero means never.
pub(crate) fn expires_within(value: &str, action_s: u64) -> Option<u64> {
    cib::seconds(value).filter(|seconds| (1..=action_s).contains(seconds))
}

/// Returns the advised `failure-timeout` beside an action of this length.
pub(crate) fn failure_timeout_s(action_s: u64) -> u64 {
    let usual_s = cib::seconds(FAILURE_TIMEOUT.value).unwrap_or(0);
    action_s.saturating_add(action_s / 2).max(usual_s)
}

pub(crate) fn is_fencing_on(cib: &Element) -> bool {
    FENCING
        .property(cib)
        .is_none_or(|(_, value)| is_true(value))
}

/// Whether SBD's watchdog fences a host without a device.
pub(crate) fn has_watchdog(cib: &Element) -> bool {
    let names = ["fencing-watchdog-timeout", "stonith-watchdog-timeout"];
    let timeout = names.iter().find_map(|name| cib::property(cib, name));
    timeout.is_some_and(|value| cib::seconds(value) != Some(0))
}
