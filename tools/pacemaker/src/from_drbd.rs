//! Replaces DRBD in Pacemaker's configuration, and puts it back. These functions only edit XML.
//!
//! Every resource keeps its id and its position, because vendors' scripts rely on both. No
//! `target-role` is touched: a constraint stops the service.

use crate::build::{self, primitive};
use crate::cib::{has_old_schema, is_agent, is_opt_in, pairs, parameter};
use crate::table;
use crate::xml::Element;

/// The resource that runs DRBD or the node, and its promotable clone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Managed {
    pub primitive: String,
    pub clone: String,
}

/// The values of the new configuration.
pub struct Target {
    /// The name of the DRBD resource.
    pub resource: String,
    /// The parameters of `ocf:replicator:volume`.
    pub parameters: Vec<(&'static str, String)>,
    /// Pacemaker's name for this host.
    pub me: String,
    /// Pacemaker's names for the hosts that have no data.
    pub witnesses: Vec<String>,
    pub volumes: Vec<Volume>,
}

pub struct Volume {
    /// The parameters of `ocf:replicator:nbd`, without `device`.
    pub parameters: Vec<(&'static str, String)>,
    pub device: String,
    /// The ids of the `nvpair` elements that name DRBD's device.
    pub uses: Vec<String>,
}

fn runs_drbd(element: &Element, resource: &str) -> bool {
    is_agent(element, "linbit", "drbd") && parameter(element, "drbd_resource") == Some(resource)
}

pub fn has_drbd(cib: &Element, resource: &str) -> bool {
    cib.all().any(|element| runs_drbd(element, resource))
}

/// Returns a resource that is not stopped, and has a parameter whose value passes `is_ours`.
pub fn user_of<'a>(cib: &'a Element, is_ours: &dyn Fn(&str) -> bool) -> Option<&'a str> {
    let stops = |pair: &Element| {
        pair.get("name") == "target-role" && pair.get("value").eq_ignore_ascii_case("stopped")
    };
    let is_stopped = |resource: &Element| pairs(resource, "meta_attributes").any(stops);
    let tops = cib.section("resources").iter();
    let resources = tops.filter(|top| !is_stopped(top)).flat_map(Element::all);
    let mut primitives = resources.filter(|e| e.tag == "primitive" && !is_stopped(e));
    let uses = |e: &&Element| pairs(e, "instance_attributes").any(|p| is_ours(p.get("value")));
    primitives.find(uses).map(Element::id)
}

/// Returns a constraint that keeps `clone` from all nodes but `except`, in a role or altogether.
fn ban(id: &str, clone: &str, role: Option<&str>, except: Option<&str>) -> Element {
    let mut rule = Element::new("rule", &[("id", &format!("{id}-rule"))]);
    rule.set("score", "-INFINITY");
    let mut test = Element::new("expression", &[("id", &format!("{id}-test"))]);
    test.set("attribute", "#uname");
    test.set("operation", except.map_or("defined", |_| "ne"));
    except.inspect(|node| test.set("value", node));
    let mut location = Element::new("rsc_location", &[("id", id), ("rsc", clone)]);
    match role {
        Some(role) => rule.set("role", role),
        None => location.set("resource-discovery", "never"),
    }
    location.with([rule.with([test])])
}

fn promoted(cib: &Element) -> Option<&'static str> {
    Some(if has_old_schema(cib) {
        "Master"
    } else {
        "Promoted"
    })
}

/// Runs `resource` only where `on` runs, and after it. With `is_clone`, only where it is promoted.
fn depend(cib: &mut Element, resource: &str, on: &str, is_clone: bool) {
    cib.append("constraints", &build::colocation(resource, on, is_clone));
    cib.append("constraints", &build::order(resource, on, is_clone));
}

/// Whether a constraint concerns the resource `id`.
fn names(constraint: &Element, id: &str) -> bool {
    constraint.all().any(|element| match element.tag.as_str() {
        "resource_ref" => element.id() == id,
        _ => ["rsc", "with-rsc", "first", "then"]
            .map(|key| element.get(key))
            .contains(&id),
    })
}

fn is_attribute(element: &Element) -> bool {
    is_agent(element, "linbit", "drbd-attr")
}

/// Returns the top-level resources that only run `ocf:linbit:drbd-attr`, if one DRBD resource is
/// their only user. A clone or group counts with its only primitive.
fn attribute_resources(cib: &Element) -> Vec<&Element> {
    let is_last = cib.all().filter(|e| is_agent(e, "linbit", "drbd")).count() == 1;
    let has_only_those = |top: &&Element| {
        let mut primitives = top.all().filter(|e| e.tag == "primitive");
        is_last && top.all().any(is_attribute) && primitives.all(is_attribute)
    };
    Vec::from_iter(cib.section("resources").iter().filter(has_only_those))
}

impl Managed {
    /// Finds the resource of `ocf:linbit:drbd` for `resource`, or else that of
    /// `ocf:replicator:volume` whose parameter `config` passes `is_config`.
    pub fn find(
        cib: &Element,
        resource: &str,
        is_config: &dyn Fn(Option<&str>) -> bool,
    ) -> Result<Option<Self>, String> {
        let runs_node =
            |e: &&Element| is_agent(e, "replicator", "volume") && is_config(parameter(e, "config"));
        let found = cib.all().find(|element| runs_drbd(element, resource));
        let Some(primitive) = found.or_else(|| cib.all().find(runs_node)) else {
            return Ok(None);
        };
        let mut clones = cib.all().filter(|e| e.tag == "clone" || e.tag == "master");
        let clone = clones.find(|clone| clone.children.contains(primitive));
        let clone = clone.ok_or_else(|| {
            format!(
                "Pacemaker's resource {} is not a promotable clone of its own: make it one",
                primitive.id()
            )
        })?;
        Ok(Some(Self {
            primitive: primitive.id().to_owned(),
            clone: clone.id().to_owned(),
        }))
    }

    /// Returns the id of a constraint of the move. They all have the same prefix.
    fn ban_id(&self, whom: &str) -> String {
        format!("{}_not_on_{whom}", self.clone)
    }

    /// Returns the id of the resource that attaches a volume.
    pub fn device_id(&self, index: usize) -> String {
        format!("{}_nbd{index}", self.primitive)
    }

    /// Returns the resources that attach the volumes.
    pub fn devices<'a>(&self, cib: &'a Element) -> Vec<&'a Element> {
        let prefix = format!("{}_nbd", self.primitive);
        let is_ours =
            |e: &&Element| is_agent(e, "replicator", "nbd") && e.id().starts_with(&prefix);
        cib.all().filter(is_ours).collect()
    }

    /// Keeps the clone from being promoted anywhere, which stops all that depends on it.
    pub fn hold(&self, cib: &mut Element) {
        let hold = ban(&self.ban_id("any_host"), &self.clone, promoted(cib), None);
        cib.append("constraints", &hold);
    }

    pub fn release(&self, cib: &mut Element) {
        cib.remove(&|element| element.id() == self.ban_id("any_host"));
    }

    pub fn bans_other_hosts(&self, cib: &Element) -> bool {
        cib.all().any(|e| e.id() == self.ban_id("other_hosts"))
    }

    /// Lets the clone run, and be promoted, on the other hosts.
    pub fn allow_other_hosts(&self, cib: &mut Element) {
        cib.remove(&|e| e.id() == self.ban_id("other_hosts") || self.is_pin(e));
    }

    /// Returns the id of the constraint that keeps `resource` on the host of the way back.
    fn pin_id(&self, resource: &str) -> String {
        self.ban_id(&format!("other_hosts_{resource}"))
    }

    fn is_pin(&self, element: &Element) -> bool {
        element.tag == "rsc_location" && element.id() == self.pin_id(element.get("rsc"))
    }

    /// Removes every constraint that a move has put on the clone.
    pub fn remove_bans(&self, cib: &mut Element) {
        let is_ours = |whom: &str| {
            let number = whom.strip_prefix("witness");
            ["any_host", "other_hosts"].contains(&whom)
                || number.is_some_and(|number| number.parse::<u8>().is_ok())
        };
        let prefix = self.ban_id("");
        cib.remove(&|e| {
            e.tag == "rsc_location" && e.id().strip_prefix(&prefix).is_some_and(is_ours)
                || self.is_pin(e)
        });
    }

    /// Returns the ids of the resources and constraints that only DRBD's `resource` needs.
    fn obsolete(&self, cib: &Element, resource: &str) -> Vec<String> {
        let elements = attribute_resources(cib).into_iter().flat_map(Element::all);
        let resources = Vec::from_iter(elements.map(Element::id).filter(|id| !id.is_empty()));
        let mut values = Vec::from_iter(cib.all().filter(|e| is_attribute(e)).map(|primitive| {
            let prefix = parameter(primitive, "attr_name_prefix");
            format!("{}-{resource}", prefix.unwrap_or("drbd-promotion-score"))
        }));
        values.push(format!("drbd-fence-by-handler-{resource}-{}", self.clone));
        let constraints = cib.section("constraints").iter().filter(|constraint| {
            values.iter().any(|value| constraint.has_value(value))
                || resources.iter().any(|id| names(constraint, id))
        });
        let constraints = Vec::from_iter(constraints.map(Element::id));
        Vec::from_iter(
            [resources, constraints]
                .concat()
                .into_iter()
                .map(str::to_owned),
        )
    }

    /// Returns the resources that a constraint starts after the clone.
    fn followers(&self, cib: &Element) -> Vec<String> {
        let mut found = Vec::new();
        for order in cib
            .section("constraints")
            .iter()
            .filter(|c| c.tag == "rsc_order")
        {
            let refs = order.all().filter(|e| e.tag == "resource_ref");
            let chain = [order.get("first"), order.get("then")].into_iter();
            let chain = chain
                .chain(refs.map(Element::id))
                .filter(|id| !id.is_empty());
            found.extend(chain.skip_while(|id| *id != self.clone).skip(1));
        }
        let is_clone = |id: &str| {
            cib.all().any(|e| {
                e.id() == id && e.tag != "primitive" && e.tag != "group" && e.tag != "resource_ref"
            })
        };
        Vec::from_iter(
            found
                .into_iter()
                .filter(|id| !is_clone(id))
                .map(str::to_owned),
        )
    }

    /// Replaces DRBD with this product, and keeps it on this host.
    pub fn convert(&self, cib: &mut Element, target: &Target) {
        let obsolete = self.obsolete(cib, &target.resource);
        cib.remove(&|element| obsolete.iter().any(|id| id == element.id()));
        self.remove_bans(cib);
        let volume = primitive(
            &self.primitive,
            "ocf:replicator:volume",
            &target.parameters,
            table::VOLUME,
        );
        self.replace_primitive(cib, &volume);
        let followers = self.followers(cib);
        let is_opt_in = is_opt_in(cib);
        for (index, volume) in target.volumes.iter().enumerate() {
            let id = self.device_id(index);
            let parameters =
                [&[("device", volume.device.clone())], &volume.parameters[..]].concat();
            cib.append(
                "resources",
                &primitive(&id, "ocf:replicator:nbd", &parameters, table::DEVICE),
            );
            depend(cib, &id, &self.clone, true);
            if is_opt_in {
                let mut anywhere = ban(&format!("{id}_anywhere"), &id, None, None);
                anywhere.set("resource-discovery", "always");
                anywhere.children[0].set("score", "0");
                cib.append("constraints", &anywhere);
            }
            let is_use = |element: &Element| volume.uses.iter().any(|id| id == element.id());
            let tops = cib.section("resources").iter();
            let users = tops.filter(|top| top.all().any(is_use));
            let users = match Vec::from_iter(users.map(|top| top.id().to_owned())) {
                users if users.is_empty() => followers.clone(),
                users => users,
            };
            cib.change_all(&mut |element| {
                if is_use(element) {
                    element.set("value", &volume.device);
                }
            });
            for user in users {
                depend(cib, &user, &id, false);
            }
        }
        let others = ban(
            &self.ban_id("other_hosts"),
            &self.clone,
            None,
            Some(&target.me),
        );
        cib.append("constraints", &others);
        for (index, node) in target.witnesses.iter().enumerate() {
            let ban = build::never_on(&self.ban_id(&format!("witness{index}")), &self.clone, node);
            cib.append("constraints", &ban);
        }
    }

    /// Gives the primitive the agent, parameters and operations of `new`. Its meta attributes stay.
    fn replace_primitive(&self, cib: &mut Element, new: &Element) {
        let is_meta = |element: &Element| element.tag == "meta_attributes";
        cib.change_all(&mut |element| {
            if element.tag == "primitive" && element.id() == self.primitive {
                let old = std::mem::replace(element, new.clone());
                element.children.retain(|child| !is_meta(child));
                element
                    .children
                    .extend(old.children.into_iter().filter(is_meta));
            }
        });
    }

    /// Undoes [`Self::convert`], and keeps all other changes since. `saved` is the configuration
    /// from before. `drbd_device` returns DRBD's device for the name of a volume.
    pub fn restore(
        &self,
        cib: &mut Element,
        saved: &Element,
        resource: &str,
        drbd_device: &dyn Fn(&str) -> Option<String>,
    ) {
        let saved_as = |tag: &str, id: &str| saved.all().find(|e| e.tag == tag && e.id() == id);
        for device in Vec::from_iter(self.devices(cib).into_iter().cloned()) {
            cib.remove(&|e| {
                e.id() == device.id() || e.tag.starts_with("rsc_") && names(e, device.id())
            });
            let fallback = parameter(&device, "volume").and_then(drbd_device);
            cib.change_all(&mut |pair| {
                if pair.tag == "nvpair" && Some(pair.get("value")) == parameter(&device, "device") {
                    let old = saved_as("nvpair", pair.id()).map(|old| old.get("value"));
                    old.or(fallback.as_deref())
                        .inspect(|old| pair.set("value", old));
                }
            });
        }
        if let Some(drbd) = saved_as("primitive", &self.primitive) {
            self.replace_primitive(cib, drbd);
        }
        let obsolete = self.obsolete(saved, resource);
        cib.change_all(&mut |section| {
            if section.tag != "resources" && section.tag != "constraints" {
                return;
            }
            for (index, old) in saved.section(&section.tag).iter().enumerate() {
                let is_missing = section.children.iter().all(|own| own.id() != old.id());
                if is_missing && obsolete.iter().any(|id| id == old.id()) {
                    let index = index.min(section.children.len());
                    section.children.insert(index, old.clone());
                }
            }
        });
    }

    /// Lets DRBD be promoted only on `me`. The other hosts' copies are old, and look UpToDate until
    /// they have connected.
    pub fn promote_only_on(&self, cib: &mut Element, me: &str) {
        self.remove_bans(cib);
        let ban = ban(
            &self.ban_id("other_hosts"),
            &self.clone,
            promoted(cib),
            Some(me),
        );
        cib.append("constraints", &ban);
        // `drbd-attr` sets its attribute only on its own node, and the service may require it.
        let single = attribute_resources(cib).into_iter();
        let single = single.filter(|top| top.tag != "clone");
        for id in Vec::from_iter(single.map(|top| top.id().to_owned())) {
            let mut pin = Element::new("rsc_location", &[("id", &self.pin_id(&id)), ("rsc", &id)]);
            pin.set("node", me);
            pin.set("score", "INFINITY");
            cib.append("constraints", &pin);
        }
    }
}

#[cfg(test)]
mod tests;
