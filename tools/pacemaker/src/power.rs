//! Finds out whether Pacemaker's fence of a host ends that host, and how long it waits first (F5).
//!
//! Pacemaker's history does not say which device a fence has used. So every way in which a fence can
//! succeed must end the host.

use quorum::fence_agents::{self, Doubt, KDUMP, WATCHDOG};

use crate::cib::{self, PARAMETERS, parameter};
use crate::xml::Element;
use crate::{fences, table};

/// The meta attribute with which an admin vouches for a device.
pub(crate) const VOUCH: &str = "replicator-ends-host";

/// A way in which a fence can succeed while its target keeps running.
pub(crate) struct Loophole<'a> {
    /// `None` for SBD's watchdog.
    pub(crate) device: Option<&'a Element>,
    pub(crate) doubt: Doubt,
}

impl Loophole<'_> {
    pub(crate) fn name(&self) -> &str {
        self.device.map_or("SBD's watchdog", Element::id)
    }
}

fn loophole_of<'a>(cib: &Element, device: &'a Element) -> Option<Loophole<'a>> {
    let pairs = cib::pairs(device, PARAMETERS).map(|pair| (pair.get("name"), pair.get("value")));
    // Any agent that unfences works like `fence_scsi`.
    let agent = match fences::is_fabric(cib, device) {
        true => "fence_scsi",
        false => device.get("type"),
    };
    let doubt = fence_agents::doubt(agent, &Vec::from_iter(pairs))?;
    let is_vouched = doubt.can_vouch && cib::own_meta(device, VOUCH).is_some_and(cib::is_true);
    let device = Some(device);
    (!is_vouched).then_some(Loophole { device, doubt })
}

/// Returns a way around the end of `node`. One without `fence_repl` comes first.
pub(crate) fn loophole<'a>(cib: &'a Element, node: &str) -> Option<Loophole<'a>> {
    // Pacemaker falls back on the watchdog in several ways, also beside fencing levels.
    if table::has_watchdog(cib) {
        let doubt = fence_agents::doubt(WATCHDOG, &[]).expect("it is listed");
        let device = None;
        return Some(Loophole { device, doubt });
    }
    let levels = fences::levels_of(cib, node);
    let mut ways = Vec::from_iter(levels.iter().map(|level| fences::devices_of(cib, level)));
    // If a pattern does not match, Pacemaker uses any one device.
    if !has_own_levels(cib, node) {
        ways.extend(fences::devices_for(cib, node).into_iter().map(|e| vec![e]));
    }
    let of_way = |way: &Vec<&'a Element>| {
        let all = way.iter().map(|device| loophole_of(cib, device));
        all.collect::<Option<Vec<_>>>()
    };
    let all = ways.iter().filter_map(of_way).flatten();
    all.min_by_key(|found| found.device.is_some_and(fences::is_ours))
}

fn has_own_levels(cib: &Element, node: &str) -> bool {
    let mut levels = fences::levels_of(cib, node).into_iter();
    levels.any(|level| level.get("target") == node)
}

/// Whether a device ends a host in any state.
pub(crate) fn is_power_fence(cib: &Element, device: &Element) -> bool {
    device.get("type") != KDUMP && loophole_of(cib, device).is_none()
}

/// Returns the power fences that Pacemaker can use for `node`.
pub(crate) fn devices<'a>(cib: &'a Element, node: &str) -> Vec<&'a Element> {
    let levels = fences::levels_of(cib, node).into_iter();
    let listed = Vec::from_iter(levels.flat_map(|level| fences::devices_of(cib, level)));
    let is_used = |e: &Element| !has_own_levels(cib, node) || listed.contains(&e);
    let mut all = fences::devices_for(cib, node);
    all.retain(|device| is_power_fence(cib, device) && is_used(device));
    all
}

/// Returns a power fence for `node` that its fencing levels lack, if they have none.
pub(crate) fn left_out<'a>(cib: &'a Element, node: &str) -> Option<&'a Element> {
    let mut all = fences::devices_for(cib, node).into_iter();
    let found = all.find(|device| is_power_fence(cib, device));
    found.filter(|_| devices(cib, node).is_empty())
}

/// Whether Pacemaker fences this node, and each success means that it has ended.
pub(crate) fn always_ends(cib: &Element, node: &str) -> bool {
    table::is_fencing_on(cib) && !devices(cib, node).is_empty() && loophole(cib, node).is_none()
}

/// Returns the shortest and the longest wait of a device before it fences `node`, in seconds.
fn delay_s(device: &Element, node: &str) -> (u64, u64) {
    let seconds = |name| parameter(device, name).and_then(cib::seconds).unwrap_or(0);
    // The base can be a list such as `a:0s;b:10s`.
    let list = parameter(device, "pcmk_delay_base").unwrap_or_default();
    let mut entries = list
        .split([';', ' ', '\t'])
        .filter_map(|e| e.split_once(':'));
    let own = entries.find(|(name, _)| name.eq_ignore_ascii_case(node));
    let base_s = own.map_or(seconds("pcmk_delay_base"), |(_, value)| {
        cib::seconds(value).unwrap_or(0)
    });
    let (least_s, most_s) = match seconds("pcmk_delay_max") {
        0 => (base_s, base_s),
        max_s => (base_s.min(max_s), max_s),
    };
    let own_s = seconds("delay");
    (least_s.saturating_add(own_s), most_s.saturating_add(own_s))
}

/// Returns the wait in seconds, if the power fences of all `hosts` have the same fixed one. Two
/// hosts that fence each other then strike together.
pub(crate) fn common_delay_s(cib: &Element, hosts: &[String]) -> Option<u64> {
    let quickest = |host: &String| {
        let all = devices(cib, host).into_iter();
        all.map(|device| delay_s(device, host)).min()
    };
    let delays = Vec::from_iter(hosts.iter().map(|host| quickest(host).unwrap_or_default()));
    let (first_s, _) = *delays.first()?;
    let is_common = delays.iter().all(|delay| *delay == (first_s, first_s));
    is_common.then_some(first_s)
}

/// A power fence that can run on its own target.
///
/// A fence that presses the power button starts a shutdown. That moves the device to the other host,
/// where its start waits for the fence. The shutdown waits for the start.
pub(crate) enum OnTarget<'a> {
    /// The device fences only this host, so it need not run there.
    Only(&'a Element, &'a str),
    /// The device fences both hosts, so its start must be able to run beside a fence.
    Shared(&'a Element),
}

/// The parameter for the actions that a device runs at once.
pub(crate) const ACTION_LIMIT: &str = "pcmk_action_limit";

pub(crate) fn on_targets<'a>(cib: &'a Element, hosts: &'a [String]) -> Vec<OnTarget<'a>> {
    let mut found = Vec::new();
    for device in fences::others(cib) {
        let is_target = |host: &&String| devices(cib, host).contains(&device);
        // Many switched sockets accept only one session, and they need no shutdown.
        let is_serial = fence_agents::may_shut_down(device.get("type"))
            && parameter(device, ACTION_LIMIT).is_none_or(|limit| ["0", "1"].contains(&limit));
        match Vec::from_iter(hosts.iter().filter(is_target))[..] {
            [host] if fences::ban(cib, device, host).is_none() => {
                found.push(OnTarget::Only(device, host));
            }
            [_, _] if is_serial => found.push(OnTarget::Shared(device)),
            _ => {}
        }
    }
    found
}
