//! Fits a layout to the cluster that loads it, and names the effects on its other resources.

use repl_cluster::manager::config::service::VirtualAddress;

use super::Layout;
use crate::build::{self, Values, duration};
use crate::cib::{self, META, is_agent, parameter, primitives};
use crate::fences;
use crate::power::{self, OnTarget};
use crate::rules::{commands, pair};
use crate::table::{
    self, FAILURE_TIMEOUT, FENCING, Place, RECHECK, REQUIRES, SETTINGS, STICKINESS, Scope,
};
use crate::xml::Element;

/// Says what a resource runs, if two resources must not run that.
fn subject(resource: &Element) -> Option<String> {
    let (kind, name) = match resource.get("type") {
        unit if cib::is_unit(resource) => ("unit", unit.trim_end_matches(".service")),
        "IPaddr" | "IPaddr2" => ("address", parameter(resource, "ip")?),
        "Filesystem" => {
            let directory = parameter(resource, "directory")?;
            ("mount point", directory.trim_end_matches('/'))
        }
        "fence_repl" => ("fence for", parameter(resource, "config")?),
        _ => return None,
    };
    Some(format!("the {kind} {name}"))
}

impl Layout {
    /// A cluster that can stop every host needs no `fence_repl`. Pacemaker might prefer that to the
    /// power fence, and then recover other resources from a host that still runs them.
    pub(super) fn needs_fence(&self) -> bool {
        let can_stop = |host: &String| fences::can_stop(&self.cluster, host);
        !self.hosts.iter().all(can_stop)
    }

    pub(super) fn needs_race_delay(&self) -> bool {
        self.is_pair && power::common_delay_s(&self.cluster, &self.hosts).is_some()
    }

    fn on_targets(&self) -> impl Iterator<Item = OnTarget<'_>> {
        let all = power::on_targets(&self.cluster, &self.hosts).into_iter();
        all.filter(|_| self.is_pair)
    }

    /// Returns the constraints that keep each power fence from its only target.
    pub(super) fn bans_from_targets(&self, ids: &mut super::Ids<'_>) -> Vec<Element> {
        let ban = |found| match found {
            OnTarget::Only(device, host) => {
                let id = ids.exact(&pair::ban_id(device, host));
                Some(build::ban(&id, device.id(), host))
            }
            OnTarget::Shared(_) => None,
        };
        self.on_targets().filter_map(ban).collect()
    }

    pub(super) fn sets_default(&self) -> bool {
        self.needs_fence() && fences::may_set_default(&self.cluster)
    }

    /// Returns another resource that sets the source address in this network.
    pub(super) fn other_source(&self, address: VirtualAddress) -> Option<&Element> {
        primitives(&self.cluster).find(|e| {
            let ip = match e {
                e if is_agent(e, "heartbeat", "IPsrcaddr") => parameter(e, "ipaddress"),
                e if is_agent(e, "replicator", "source") => parameter(e, "ip"),
                _ => None,
            };
            ip.and_then(|ip| ip.parse().ok())
                .is_some_and(|ip| address.contains(ip))
        })
    }

    /// Returns the properties to set: those that `replctl check` would find unsafe, and in a cluster
    /// without resources also the tuning that the admin has left open.
    pub(super) fn properties(&self) -> Values {
        let cluster = &self.cluster;
        let is_empty = primitives(cluster).all(cib::is_fence);
        let applies = |scope| match scope {
            Scope::All => true,
            Scope::OurFence => self.needs_fence(),
            Scope::OnlyOurFence => self.needs_fence() && !fences::has_other_means(cluster),
        };
        let properties = SETTINGS.iter().filter(|s| s.place == Place::Property);
        let wanted = properties.filter(|setting| {
            let found = setting.property(cluster).map(|(_, value)| value);
            match setting.test {
                Some(test) if (test.is_sound)(found.unwrap_or_default()) => false,
                Some(test) if applies(test.scope) => true,
                None if self.is_pair && setting.names == RECHECK.names => {
                    pair::retries_late(cluster)
                }
                _ => is_empty && found.is_none(),
            }
        });
        let fencing = (!table::is_fencing_on(cluster)).then_some(&FENCING);
        let quorum = (self.is_pair && pair::ignores_quorum(cluster)).then_some(&table::NO_QUORUM);
        let lacks_delay = self.needs_race_delay() && !fences::has_priority_delay(cluster);
        let delay = lacks_delay.then_some(&table::RACE_DELAY);
        let all = fencing.into_iter().chain(wanted).chain(quorum).chain(delay);
        all.map(|s| (s.name_in(cluster, self.names), s.value.to_owned()))
            .collect()
    }

    /// Returns the meta attributes that our resources need in place of the cluster's defaults.
    /// `loaded` is the result of [`Self::loaded`].
    pub(super) fn own_meta(&self, loaded: &Element) -> Values {
        let default = |name| cib::in_section(&self.cluster, "rsc_defaults", name);
        let mut meta = Values::new();
        let name = STICKINESS.names[0];
        if default(name).and_then(cib::score) <= Some(0) {
            meta.push((name, STICKINESS.value.to_owned()));
        }
        let (name, longest_s) = (FAILURE_TIMEOUT.names[0], table::longest_action_s(loaded));
        if default(name).is_none_or(|value| table::expires_within(value, longest_s).is_some()) {
            meta.push((name, duration(table::failure_timeout_s(longest_s))));
        }
        let name = REQUIRES.names[0];
        if self.needs_fence() && !self.sets_default() && default(name) != Some(REQUIRES.value) {
            meta.push((name, REQUIRES.value.to_owned()));
        }
        meta
    }

    /// Returns the cluster's configuration after the load of `new`. Its properties stay the old ones.
    pub(crate) fn loaded(&self, new: &Element) -> Element {
        let merged = |tag| {
            let is_replaced = |old: &&Element| new.section(tag).iter().any(|e| e.id() == old.id());
            let kept = self.cluster.section(tag).iter().filter(|e| !is_replaced(e));
            Element::new(tag, &[]).with(kept.chain(new.section(tag)).cloned())
        };
        let tags = [
            "crm_config",
            "nodes",
            "resources",
            "constraints",
            "fencing-topology",
            "rsc_defaults",
            "op_defaults",
        ];
        Element::new("configuration", &[]).with(tags.map(merged))
    }

    /// Returns the levels that the device of `new` still needs after the load.
    pub(super) fn missing_levels(&self, new: &Element) -> Vec<Element> {
        let fence = primitives(new).find(|e| fences::is_ours(e));
        let levels = fence.map(|e| fences::missing_levels(&self.loaded(new), e.id(), &self.hosts));
        levels.unwrap_or_default()
    }

    /// Names a resource of the cluster that already runs something of `new`.
    pub(crate) fn conflict(&self, new: &Element) -> Option<String> {
        let wanted = Vec::from_iter(primitives(new).filter_map(subject));
        primitives(&self.cluster).find_map(|old| {
            let subject = subject(old).filter(|subject| wanted.contains(subject))?;
            Some(format!(
                "Pacemaker already runs {subject} as the resource {}: stop and delete that first",
                old.id()
            ))
        })
    }

    /// Returns one sentence for each setting of the whole cluster that `new` changes.
    pub(crate) fn changes(&self, new: &Element) -> Vec<String> {
        let mut changes = Vec::new();
        for (section, tag, kind) in [
            ("crm_config", "cluster_property_set", "property"),
            ("rsc_defaults", META, "default"),
        ] {
            let sections = new.children.iter().filter(|e| e.tag == section);
            for pair in sections.flat_map(|e| cib::pairs(e, tag)) {
                let (name, value) = (pair.get("name"), pair.get("value"));
                let old = cib::in_section(&self.cluster, section, name);
                changes.push(table::change(kind, name, old, value));
            }
        }
        for level in new.section("fencing-topology") {
            let [index, node, devices] = ["index", "target", "devices"].map(|key| level.get(key));
            let name = format!("{index} of {node}");
            changes.push(table::change("fencing level", &name, None, devices));
        }
        changes
    }

    /// Returns what the admin must know or do, beyond the [`Self::changes`].
    pub(crate) fn warnings(&self, new: &Element) -> Vec<String> {
        let (loaded, mut warnings) = (self.loaded(new), Vec::new());
        if cib::has_old_schema(&self.cluster) {
            let text = "the cluster's schema is too old for the role Promoted: before the load, run \
                        cibadmin --upgrade --force";
            warnings.push(text.to_owned());
        }
        for &address in &self.addresses {
            warnings.extend(self.other_source(address).map(|other| {
                format!(
                    "{} already sets the source address in the network of {address}, and a host \
                     has only one: bind the service to {} in its own settings",
                    other.id(),
                    address.ip
                )
            }));
        }
        for node in self.hosts.iter().chain(&self.other_nodes) {
            let is_fenced = table::has_watchdog(&loaded)
                || !fences::devices_for(&loaded, node).is_empty()
                || self.needs_fence() && !self.strangers.contains(node);
            warnings.extend((!is_fenced).then(|| {
                format!(
                    "no device can fence {node}, so its failure would block every recovery: add a \
                     power fence for it"
                )
            }));
        }
        // The device has the admin's password, so the output does not state it again.
        for found in self
            .on_targets()
            .filter(|e| matches!(e, OnTarget::Shared(_)))
        {
            warnings.push(pair::on_target(&self.cluster, &found).to_string());
        }
        if !self.needs_fence() {
            return warnings;
        }
        if !self.missing_levels(new).is_empty() {
            let text = "the cluster's fencing levels lack the new device: after the load, run \
                        replctl check for the repair";
            warnings.push(text.to_owned());
        }
        for resource in
            fences::with_quorum_by_default(&self.cluster).filter(|_| self.sets_default())
        {
            warnings.push(format!(
                "the new default would let {} require fencing instead of quorum: before the load, \
                 run {}",
                resource.id(),
                commands::meta(Some(resource), REQUIRES.names[0], "quorum")
            ));
        }
        let waiting = primitives(&loaded).filter(|e| {
            cib::has_id(&self.cluster, e.id())
                && !cib::is_fence(e)
                && !fences::is_placeholder(&loaded, e)
                && fences::waits_for_unfencing(&loaded, e)
        });
        let waiting = Vec::from_iter(waiting.map(Element::id));
        if !waiting.is_empty() {
            warnings.push(format!(
                "the load restarts the resources that require unfencing, because Pacemaker \
                 unfences each host for the new device: {}",
                waiting.join(", ")
            ));
        }
        let devices = Vec::from_iter(fences::others(&self.cluster).map(Element::id)).join(", ");
        if !devices.is_empty() {
            warnings.push(format!(
                "Pacemaker unfences each host for the new device. That restarts {devices}, and a \
                 device in a fencing level gets the action on for running hosts, which must succeed"
            ));
        }
        warnings
    }

    /// Returns the constraints that keep a resource from the `banned` nodes. In a cluster that runs
    /// resources only where a constraint allows it, they also allow the remaining nodes.
    pub(super) fn locations(
        &self,
        ids: &mut super::Ids<'_>,
        id: &str,
        banned: &[String],
    ) -> Vec<Element> {
        let is_opt_in = cib::is_opt_in(&self.cluster);
        let location = |node: &String| match banned.contains(node) {
            true => Some(build::never_on(
                &ids.exact(&format!("{id}_never_on_{node}")),
                id,
                node,
            )),
            false => is_opt_in
                .then(|| build::allowed_on(&ids.exact(&format!("{id}_on_{node}")), id, node)),
        };
        let nodes = self.hosts.iter().chain(&self.other_nodes);
        nodes.filter_map(location).collect()
    }
}
