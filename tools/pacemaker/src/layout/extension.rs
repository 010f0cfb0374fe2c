//! Adds mounts, addresses and units to a service that Pacemaker already runs. It changes and removes
//! no resource.

use std::path::Path;

use super::{Ids, Layout, Mount};
use crate::build;
use crate::cib::{self, is_agent, parameter, primitives};
use crate::graph::{Graph, Part};
use crate::xml::Element;

fn is_unit_of(resource: &Element, unit: &str) -> bool {
    cib::is_unit(resource) && resource.get("type").trim_end_matches(".service") == unit
}

/// Returns the directory of a file system.
fn directory_of(resource: &Element) -> Option<&Path> {
    let directory = parameter(resource, "directory")?;
    is_agent(resource, "heartbeat", "Filesystem").then(|| Path::new(directory))
}

/// Returns the place after the last member that `precedes`.
fn after_last(members: &[Element], precedes: impl Fn(&Element) -> bool) -> usize {
    members.iter().rposition(precedes).map_or(0, |at| at + 1)
}

impl Layout {
    /// Returns the mounts that the service lacks. Fails if a volume is used in another way.
    pub(crate) fn new_mounts(&self, graph: &Graph<'_>) -> Result<Vec<&Mount>, String> {
        let mut new = Vec::new();
        for mount in &self.mounts {
            let mut devices = graph.devices.iter();
            let Some(device) = devices.find(|e| parameter(e, "volume") == Some(&mount.volume))
            else {
                new.push(mount);
                continue;
            };
            let mut users = graph.users(device, &mount.device).into_iter();
            if !users.any(|user| directory_of(user) == Some(Path::new(&mount.directory))) {
                return Err(format!(
                    "Pacemaker already uses the volume {} through {}, but not at {}: give its \
                     present directory, or change that resource with crmsh or pcs",
                    mount.volume,
                    device.id(),
                    mount.directory
                ));
            }
        }
        Ok(new)
    }

    /// Returns the element `configuration` with what the service of `graph` lacks. Its group lists the
    /// present members too, as elements that have only an id.
    pub(crate) fn extension(&self, graph: &Graph<'_>) -> Result<Element, String> {
        let mut ids = Ids::new(self);
        let (tops, constraints) = match graph.devices.first() {
            Some(device) => (self.extended(&mut ids, graph, graph.top(device))?, vec![]),
            None if self.mounts.is_empty() => return Err(super::NO_MOUNT.to_owned()),
            None => {
                let (group, clone) = (self.group(&mut ids), graph.top(graph.volume).id());
                let mut constraints = self.locations(&mut ids, group.id(), &self.other_nodes);
                constraints.push(build::colocation(group.id(), clone, true));
                constraints.push(build::order(group.id(), clone, true));
                let loaded = self.loaded(&Element::new("resources", &[]).with([group.clone()]));
                let group = build::with_meta(group, &self.own_meta(&loaded));
                (Some(group), constraints)
            }
        };
        Ok(Element::new("configuration", &[]).with([
            Element::new("resources", &[]).with(tops),
            Element::new("constraints", &[]).with(constraints),
        ]))
    }

    /// Returns `group` with the new members, if there are any.
    fn extended(
        &self,
        ids: &mut Ids<'_>,
        graph: &Graph<'_>,
        group: &Element,
    ) -> Result<Option<Element>, String> {
        let mut members = Vec::from_iter(primitives(group).cloned());
        let (service, old_count) = (graph.service(), members.len());
        for mount in self.new_mounts(graph)? {
            let is_below =
                |e: &Element| directory_of(e).is_some_and(|d| d.starts_with(&mount.directory));
            let is_storage =
                |e: &Element| directory_of(e).is_some() || is_agent(e, "replicator", "nbd");
            let at = members.iter().position(is_below);
            let at = at.unwrap_or_else(|| after_last(&members, is_storage));
            members.splice(at..at, self.mount_members(ids, mount, true));
        }
        let sources = self.sources();
        for address in &self.addresses {
            let ip = address.ip.to_string();
            let has_it =
                |e: &&Element| Part::of(e) == Part::Address && parameter(e, "ip") == Some(&ip);
            if !service.iter().any(has_it) {
                let source = sources
                    .contains(address)
                    .then(|| build::source(&ids.of("source"), &ip));
                let at = members.iter().position(|e| Part::of(e) == Part::Server);
                let at = at.unwrap_or(members.len());
                members.splice(
                    at..at,
                    [super::address(ids, *address)].into_iter().chain(source),
                );
            }
        }
        for (index, unit) in self.units.iter().enumerate() {
            if !service.iter().any(|e| is_unit_of(e, unit)) {
                let later = &self.units[index + 1..];
                let is_later = |e: &Element| later.iter().any(|unit| is_unit_of(e, unit));
                let at = members.iter().position(is_later).unwrap_or(members.len());
                members.insert(at, super::unit(ids, unit));
            }
        }
        if members.len() == old_count {
            return Ok(None);
        }
        if group.tag != "group" {
            return Err(format!(
                "{} is in no group, so the place of a new resource is unknown: add it with crmsh or \
                 pcs, and replctl check then names the missing constraints",
                group.id()
            ));
        }
        let listed = |member: Element| match cib::has_id(&self.cluster, member.id()) {
            true => Element::new("primitive", &[("id", member.id())]),
            false => member,
        };
        let mut new = group.clone();
        new.children.retain(|child| child.tag != "primitive");
        new.children.splice(0..0, members.into_iter().map(listed));
        Ok(Some(new))
    }

    /// Returns the present members that follow a new one in the group of `extension`. Pacemaker
    /// restarts those.
    pub(crate) fn restarted<'a>(&self, extension: &'a Element) -> Vec<&'a str> {
        let is_old = |id: &&str| cib::has_id(&self.cluster, id);
        let ids = primitives(extension).map(Element::id);
        ids.skip_while(is_old).filter(is_old).collect()
    }
}

#[cfg(test)]
mod tests {
    use repl_testing::assert_contains;

    use super::*;
    use crate::layout::tests::example;
    use crate::shells;

    /// Returns a request for the guide's running cluster.
    fn request(mounts: &[(&str, &str)], addresses: &[&str], units: &[&str]) -> Layout {
        let mount = |(volume, directory): &(&str, &str)| Mount {
            volume: (*volume).into(),
            device: format!("/dev/nbd{}", u8::from(*volume != "data")),
            directory: (*directory).into(),
            block_bytes: None,
        };
        Layout {
            mounts: mounts.iter().map(mount).collect(),
            addresses: addresses.iter().map(|a| a.parse().unwrap()).collect(),
            units: units.iter().map(|unit| (*unit).into()).collect(),
            cluster: example().loaded(&example().configuration()),
            ..example()
        }
    }

    fn extension(layout: &Layout) -> Result<Element, String> {
        layout.extension(&Graph::of(&layout.cluster, &|_| true).unwrap())
    }

    fn crm(layout: &Layout) -> String {
        shells::crm(&extension(layout).unwrap(), &layout.cluster).replace("\\\n    ", "")
    }

    #[test]
    fn a_new_part_joins_the_group_and_no_present_resource_is_stated_again() {
        let (rec, all) = ([("rec", "/srv/rec")], "address source asterisk");
        for (layout, members, restarted) in [
            (
                request(&rec, &[], &[]),
                "disk files disk_rec files_rec address source asterisk",
                all,
            ),
            (
                request(&[("top", "/srv")], &[], &[]),
                "disk disk_top files_top files address source asterisk",
                "files address source asterisk",
            ),
            (
                request(&[], &["192.168.1.100/24", "10.9.0.1/24"], &["fax"]),
                "disk files address source address_2 source_2 asterisk fax",
                "asterisk",
            ),
            (
                request(&[("data", "/srv/pbx")], &[], &["mariadb", "asterisk"]),
                "disk files address source mariadb asterisk",
                "asterisk",
            ),
        ] {
            let (text, new) = (crm(&layout), extension(&layout).unwrap());
            let meta = "meta multiple-active=stop_unexpected resource-stickiness=200";
            assert_contains(&text, &[&format!("group g_pbx {members} {meta}")]);
            let stated = text.lines().filter(|line| !line.starts_with("group "));
            for id in stated.map(|line| line.split(' ').nth(1).unwrap()) {
                assert!(!cib::has_id(&layout.cluster, id), "{text}");
            }
            assert_eq!(layout.restarted(&new).join(" "), restarted);
            assert_eq!(layout.conflict(&new), None);
        }
        let layout = request(&rec, &[], &["fax"]);
        let script = shells::pcs(&extension(&layout).unwrap(), &layout.cluster, [0, 12, 0]);
        let adds = script
            .lines()
            .filter_map(|line| line.split_once(" group add g_pbx "));
        assert_eq!(
            Vec::from_iter(adds.map(|(_, rest)| rest)),
            [
                "disk_rec --before address",
                "files_rec --before address",
                "fax"
            ]
        );
        assert!(!script.contains("resource meta"), "{script}");
    }

    #[test]
    fn the_first_command_again_changes_nothing() {
        let again = request(
            &[("data", "/srv/pbx")],
            &["192.168.1.100/24"],
            &["asterisk"],
        );
        assert_eq!(crm(&again), "");
    }

    #[test]
    fn no_volume_is_moved_and_no_directory_gets_a_second_one() {
        let moved = extension(&request(&[("data", "/srv/other")], &[], &[]));
        assert_contains(&moved.unwrap_err(), &["the volume data through disk"]);
        let second = request(&[("rec", "/srv/pbx")], &[], &[]);
        let conflict = second.conflict(&extension(&second).unwrap());
        assert_contains(&conflict.unwrap(), &["the mount point /srv/pbx"]);
    }

    #[test]
    fn a_disk_without_a_service_gets_a_whole_group() {
        let mut layout = request(&[("data", "/srv/pbx")], &[], &["asterisk"]);
        layout.cluster.remove(&|e| e.id().starts_with("g_pbx"));
        let wanted = ["group g_pbx disk files asterisk", "g_pbx ms_repl:Promoted"];
        assert_contains(&crm(&layout), &wanted);
        assert!(!crm(&layout).contains("clone"));
    }
}
