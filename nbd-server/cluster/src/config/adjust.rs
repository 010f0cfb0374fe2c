//! Reloads the config of a running `repld`: decides which changes apply at once and which need a
//! restart.

use replicator::meta::volumes::Volumes;
use replicator::types::NODES_MAX;

use super::{Config, Node, NodeRole, Volume};
use crate::host::net::collide;

/// The result of comparing the running config with the file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Adjustment {
    /// The config to use from now on. Settings that need a restart keep their running values, and
    /// every node keeps its index.
    pub config: Config,
    /// Descriptions of the changes that apply at once.
    pub changed: Vec<String>,
    /// Descriptions of the changes that apply only after a restart.
    pub restart: Vec<String>,
}

/// Collects changed settings, grouped by whether they need a restart.
#[derive(Default)]
struct Changes {
    changed: Vec<String>,
    restart: Vec<String>,
}

impl Changes {
    fn apply_now<T: PartialEq>(&mut self, what: impl Into<String>, running: &T, file: &T) {
        if running != file {
            self.changed.push(what.into());
        }
    }

    fn defer_to_restart<T: PartialEq + Clone>(
        &mut self,
        what: impl Into<String>,
        running: &T,
        file: &mut T,
    ) {
        if running != file {
            self.restart.push(what.into());
            file.clone_from(running);
        }
    }
}

impl Config {
    /// Compares the running config of the node at index `me` with the reloaded `file`. `volumes`
    /// are the volumes that currently exist in the resource.
    ///
    /// # Errors
    /// Returns the reason and the remedy if this node cannot use the file.
    pub fn adjusted(
        &self,
        me: usize,
        volumes: &Volumes,
        mut file: Self,
    ) -> Result<Adjustment, String> {
        let (own, path) = (&self.nodes[me], file.file.display());
        if file.resource != self.resource {
            return Err(format!(
                "{path} now names resource {}, but repld runs for {}: correct the name",
                file.resource, self.resource
            ));
        }
        if file.nodes.iter().all(|node| node.name != own.name) {
            return Err(format!(
                "{path} no longer lists this node, {}: add it again, or stop repld here",
                own.name
            ));
        }
        let mut changes = Changes::default();
        file.nodes = self.keep_indexes(std::mem::take(&mut file.nodes), &mut changes)?;
        compare_local_settings(own, &mut file.nodes[me], volumes, &mut changes);

        for Volume {
            name,
            read_only,
            multi_writer,
            ..
        } in &file.volumes
        {
            let what = if *read_only {
                "is read-only"
            } else {
                "is writable"
            };
            let what = format!("volume {name} {what}");
            changes.apply_now(what, &self.is_read_only(name), read_only);
            let what = format!("multi_writer of volume {name}");
            changes.apply_now(what, &self.is_multi_writer(name), multi_writer);
        }

        let (running, policy) = (&self.policy, &mut file.policy);
        changes.apply_now("lease_ms", &running.lease_ms, &policy.lease_ms);
        changes.apply_now("on_no_quorum", &running.on_no_quorum, &policy.on_no_quorum);
        changes.apply_now("ack", &running.ack, &policy.ack);
        changes.apply_now(
            "disk_timeout_ms",
            &running.disk_timeout_ms,
            &policy.disk_timeout_ms,
        );
        changes.apply_now(
            "drop_after_ms",
            &running.drop_after_ms,
            &policy.drop_after_ms,
        );
        changes.apply_now(
            "disconnect_clients_after_ms",
            &running.disconnect_clients_after_ms,
            &policy.disconnect_clients_after_ms,
        );
        changes.apply_now(
            "resync_without_room",
            &running.resync_without_room,
            &policy.resync_without_room,
        );
        changes.defer_to_restart("memory", &running.memory_bytes, &mut policy.memory_bytes);
        changes.apply_now(
            "continue_alone",
            &self.continues_alone,
            &file.continues_alone,
        );
        changes.apply_now("[scrub]", &self.scrub, &file.scrub);
        changes.apply_now("[fencing]", &self.fence_peer, &file.fence_peer);
        changes.apply_now("[tls]", &self.tls, &file.tls);
        changes.apply_now("[notify]", &self.notify, &file.notify);
        changes.defer_to_restart("[watchdog]", &self.watchdog, &mut file.watchdog);
        self.compare_services(&mut file, &mut changes);
        changes.apply_now("[web]", &self.web, &file.web);
        Ok(Adjustment {
            config: file,
            changed: changes.changed,
            restart: changes.restart,
        })
    }

    /// A `unit` or `command` waits for a restart, which `auto-failover` follows with its own.
    /// `[service]` does not: with two hosts alone, a restart would interrupt that service.
    fn compare_services(&self, file: &mut Self, changes: &mut Changes) {
        let is_scripted = |config: &Self| config.failover.is_some() && config.service.is_none();
        if is_scripted(self) || is_scripted(file) {
            let what = "[failover] (run replctl restart)";
            changes.defer_to_restart(what, &self.failover, &mut file.failover);
            changes.apply_now(
                "[failover] provider",
                &self.failover_provider,
                &file.failover_provider,
            );
            file.service.clone_from(&self.service);
        } else {
            changes.apply_now(
                "[service]",
                &(&self.service, &self.failover),
                &(&file.service, &file.failover),
            );
        }
    }

    /// Orders the file's nodes so that every known node keeps its index. A removed node stays in
    /// the list, marked as gone. New nodes are appended.
    fn keep_indexes(
        &self,
        mut file: Vec<Node>,
        changes: &mut Changes,
    ) -> Result<Vec<Node>, String> {
        let mut nodes = Vec::new();
        for running in &self.nodes {
            let name = &running.name;
            let Some(at) = file.iter().position(|node| node.name == *name) else {
                changes.apply_now(format!("{name} is gone"), &running.gone, &true);
                nodes.push(Node {
                    gone: true,
                    ..running.clone()
                });
                continue;
            };
            let mut node = file.remove(at);
            if running.role != node.role {
                if !running.gone {
                    return Err(role_change_refusal(running, &node));
                }
                // The role at an index is fixed while the daemon runs, so the node stays gone until
                // a restart.
                changes
                    .restart
                    .push(format!("{name} is back with another role"));
                nodes.push(running.clone());
                continue;
            }
            // The daemon decides which side dials, and that is fixed while this one runs.
            changes.defer_to_restart(
                format!("daemon of {name}"),
                &running.daemon,
                &mut node.daemon,
            );
            if running.gone {
                changes.changed.push(format!("{name} is back"));
            }
            changes.apply_now(
                format!("{name} has the address {}", node.endpoint()),
                &running.endpoint(),
                &node.endpoint(),
            );
            changes.apply_now(
                format!("spare_addresses of {name}"),
                &running.spare_addresses,
                &node.spare_addresses,
            );
            nodes.push(node);
        }
        changes
            .changed
            .extend(file.iter().map(|node| format!("{} is new", node.name)));
        nodes.append(&mut file);
        if nodes.len() > NODES_MAX {
            return Err(format!(
                "this node has seen {} nodes since it started, and the limit is {NODES_MAX}: restart repld to forget the removed nodes",
                nodes.len()
            ));
        }
        Ok(nodes)
    }

    /// Returns the indexes of all nodes in the file except `me`, sorted by node name.
    pub fn peers_of(&self, me: usize) -> Vec<usize> {
        let mut peers: Vec<_> = (0..self.nodes.len())
            .filter(|n| *n != me && !self.nodes[*n].gone)
            .collect();
        peers.sort_by_key(|n| &self.nodes[*n].name);
        peers
    }
}

/// Returns the error text for a changed role. A node refuses to start with another role than it was
/// created with, and nodes that disagree about a role refuse each other.
fn role_change_refusal(running: &Node, file: &Node) -> String {
    let role = |node: &Node| match node.role {
        NodeRole::Data => "data node",
        NodeRole::Witness => "witness",
    };
    let (name, old, new) = (&running.name, role(running), role(file));
    format!(
        "{name} is a {old} and the file makes it a {new}: {name} would not start again, and a \
         restarted node would refuse the others. Restore its role in the file. Changing a role \
         destroys the data on {name}: run replctl drop {name} on the Primary and stop repld on \
         {name}; remove {name} from the file and run replctl adjust on the others; add it with the \
         new role and restart them one at a time; on {name} run replctl create --wipe and start \
         repld; then run replctl replace {name} on the Primary"
    )
}

/// Compares the settings of the local node.
fn compare_local_settings(
    running: &Node,
    file: &mut Node,
    volumes: &Volumes,
    changes: &mut Changes,
) {
    // A new address that overlaps the old one cannot be bound while the old one is in use.
    let overlap = |old, new| matches!((old, new), (Some(a), Some(b)) if a != b && collide(a, b));
    if overlap(running.metrics_address(), file.metrics_address()) {
        changes.defer_to_restart(
            "[metrics]",
            &running.metrics_listen,
            &mut file.metrics_listen,
        );
    }
    if overlap(running.nbd_listen, file.nbd_listen) {
        changes.defer_to_restart("nbd_listen", &running.nbd_listen, &mut file.nbd_listen);
    }
    changes.apply_now("nbd_listen", &running.nbd_listen, &file.nbd_listen);
    changes.apply_now("[metrics]", &running.metrics_listen, &file.metrics_listen);
    changes.apply_now("[backup]", &running.backup, &file.backup);
    changes.defer_to_restart("data_dir", &running.data_dir, &mut file.data_dir);
    changes.defer_to_restart("run_dir", &running.run_dir, &mut file.run_dir);
    changes.defer_to_restart(
        "device under [journal]",
        &running.journal_device,
        &mut file.journal_device,
    );
    // Only existing volumes are checked. The store path of a volume that is not added yet may still
    // change.
    for store in &running.stores {
        if volumes.find(&store.volume).is_none() {
            continue;
        }
        match file.stores.iter_mut().find(|s| s.volume == store.volume) {
            Some(new) => changes.defer_to_restart(
                format!("store of volume {}", store.volume),
                &store.path,
                &mut new.path,
            ),
            None => file.stores.push(store.clone()),
        }
    }
}

#[cfg(test)]
mod tests;
