//! The clusters that this process serves, and every change to their files.
//!
//! Each cluster has two files in the directory: its enrolment `ID.toml`, and its state `ID.state`.
//! Changes run one at a time, each in a task of its own, so that a connection which closes cannot
//! interrupt one.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use repl_cluster::admin::roster::Roster;
use repl_cluster::host::disk_probe::{self, Fault, HANG_TIMEOUT, Progress};
use repl_cluster::host::worker::Worker;
use repl_cluster::host::{bounded, durable};
use repl_cluster::witness::enrolment::Enrolment;
use repl_cluster::witness::trust::Trust;
use replicator::wire::hello::Hello;
use rustls::{DistinguishedName, ServerConfig};
use tokio::sync::{Mutex, OwnedSemaphorePermit};
use tokio::task::{spawn_blocking, spawn_local};

use super::cluster::Cluster;

/// The most clusters of one process.
pub(super) const CLUSTERS_MAX: usize = 1000;

/// A cluster that is served, or the reason why its files cannot be used.
pub(super) type Entry = Result<Rc<Cluster>, String>;

/// Ends a cluster's connections when it is dropped, because any of them may rest on an authority
/// that was withdrawn. The connection that asked for the change keeps it until it has sent its
/// answer.
pub(super) struct Withdrawal(Rc<Cluster>);

impl Drop for Withdrawal {
    fn drop(&mut self) {
        self.0.hang_up();
    }
}

#[derive(Debug)]
pub(super) struct Registry {
    dir: PathBuf,
    clusters: RefCell<BTreeMap<String, Entry>>,
    changing: Mutex<()>,
    /// The fault of the directory's disk, which all clusters share.
    disk_fault: RefCell<Option<Fault>>,
}

impl Registry {
    /// Opens every cluster in `dir`. A cluster with unusable files does not stop the others.
    pub(super) async fn open(dir: PathBuf) -> io::Result<Rc<Self>> {
        let paths = std::fs::read_dir(&dir)?.map(|entry| entry.map(|entry| entry.path()));
        let paths: Vec<_> = paths.collect::<Result<_, _>>()?;
        let registry = Rc::new(Self {
            dir,
            clusters: RefCell::default(),
            changing: Mutex::new(()),
            disk_fault: RefCell::default(),
        });
        for path in paths {
            let name = path.file_name().and_then(|name| name.to_str());
            let Some(id) = name.and_then(|name| name.strip_suffix(".toml")) else {
                continue;
            };
            let bytes = bounded::read(&path).map_err(|error| error.to_string());
            match bytes.and_then(|bytes| Enrolment::parse(&bytes)) {
                // The error is logged and listed.
                Ok(enrolment) => drop(registry.start(id, enrolment).await),
                Err(why) => registry.list(id, Err(format!("{}: {why}", path.display()))),
            }
        }
        Ok(registry)
    }

    /// Probes the directory's disk, for as long as the process runs.
    pub(super) async fn watch_disk(self: Rc<Self>) {
        let report = |fault: Option<Fault>| {
            if self.disk_fault.replace(fault.clone()) == fault {
                return;
            }
            match fault {
                Some(fault) => tracing::error!(
                    "{}",
                    repl_cluster::admin::faults::witness_disk("this host", &fault)
                ),
                None => tracing::info!("the disk takes writes again"),
            }
        };
        let paths = || (vec![self.dir.clone()], HANG_TIMEOUT);
        disk_probe::watch(&Worker::default(), &Progress::default(), paths, report).await;
    }

    pub(super) fn disk_fault(&self) -> Option<Fault> {
        self.disk_fault.borrow().clone()
    }

    pub(super) fn entries(&self) -> BTreeMap<String, Entry> {
        self.clusters.borrow().clone()
    }

    /// Returns the cluster with this id, or the reason why it is not served.
    pub(super) fn served(&self, id: &str) -> Entry {
        let entry = self.clusters.borrow().get(id).cloned();
        entry.unwrap_or_else(|| Err(unknown(id)))
    }

    /// Returns the longest lease of any cluster.
    pub(super) fn longest_lease(&self) -> Duration {
        let clusters = self.clusters.borrow();
        let served = clusters.values().flatten();
        let leases_ms = served.map(|cluster| cluster.enrolment.borrow().roster.lease_ms);
        Duration::from_millis(leases_ms.max().unwrap_or(0).into())
    }

    /// Returns the cluster of a node that sent this hello and announces these authorities.
    pub(super) fn find(
        &self,
        hello: &Hello,
        announced: &[DistinguishedName],
    ) -> Option<(Rc<Cluster>, Arc<ServerConfig>)> {
        let mut named = self.named(&hello.resource, &hello.to).into_iter();
        named.find_map(|cluster| {
            let server = cluster.trust.borrow().server_for(announced)?;
            Some((cluster, server))
        })
    }

    /// Returns the clusters with this resource name and witness name.
    fn named(&self, resource: &str, node: &str) -> Vec<Rc<Cluster>> {
        let is_named = |cluster: &&Rc<Cluster>| {
            let enrolment = cluster.enrolment.borrow();
            enrolment.resource == resource && enrolment.node == node
        };
        let clusters = self.clusters.borrow();
        clusters
            .values()
            .flatten()
            .filter(is_named)
            .cloned()
            .collect()
    }

    /// Serves a new cluster, or renews one that has the same authority. Returns the cluster's id,
    /// and whether it is new.
    pub(super) async fn add(self: &Rc<Self>, mut new: Enrolment) -> Result<(String, bool), String> {
        self.change(async move |this| {
            let trust = new.check()?;
            let mut named = this.named(&new.resource, &new.node).into_iter();
            if let Some(known) = named.find(|c| c.trust.borrow().shares_an_authority(&trust)) {
                if new.label.is_empty() {
                    new.label.clone_from(&known.enrolment.borrow().label);
                }
                // The hosts keep the roster current, and the enrolment may be years old.
                let current = known.enrolment.borrow().roster.clone();
                new.roster = match new.roster.conflict_with(&current) {
                    Some(_) => current,
                    None => new.roster.keeping(&current, &known.members()),
                };
                this.update(&known, new).await?;
                return Ok((known.id.clone(), false));
            }
            let id = format!("{}-{}", new.resource, trust.fingerprints()[0]);
            this.refuse_ambiguous(&id, &new, &trust)?;
            if let Some(entry) = this.clusters.borrow().get(&id) {
                return Err(why_taken(&id, entry, &new));
            }
            if this.clusters.borrow().len() >= CLUSTERS_MAX {
                return Err(format!(
                    "this witness serves {CLUSTERS_MAX} clusters, which is the limit: start \
                     another one, with its own --dir and --listen"
                ));
            }
            this.save(&id, &new).await?;
            this.start(&id, new).await?;
            Ok((id, true))
        })
        .await
    }

    /// Replaces a cluster's certificates, at the request of one of its data nodes.
    pub(super) async fn renew(
        self: &Rc<Self>,
        cluster: Rc<Cluster>,
        new: Enrolment,
    ) -> Result<Option<Withdrawal>, String> {
        let permit = permit_change(&cluster)?;
        self.change(async move |this| {
            let _permit = permit;
            let renewed = Enrolment {
                key: new.key,
                credentials: new.credentials,
                ..cluster.enrolment.borrow().clone()
            };
            this.update(&cluster, renewed).await
        })
        .await
    }

    /// Adopts the roster that one of the cluster's data nodes has sent.
    pub(super) async fn set_roster(
        self: &Rc<Self>,
        cluster: Rc<Cluster>,
        roster: Roster,
    ) -> Result<(), String> {
        let permit = permit_change(&cluster)?;
        self.change(async move |this| {
            let _permit = permit;
            let mut new = cluster.enrolment.borrow().clone();
            // Two nodes that disagree about a role would restart the core in turns.
            if let Some(node) = roster.conflict_with(&new.roster) {
                return Err(format!(
                    "{node} has another role here: remove it from the config and run replctl \
                     adjust, before you add it with the new role"
                ));
            }
            new.roster = roster;
            this.update(&cluster, new).await.map(drop)
        })
        .await
    }

    pub(super) async fn label(self: &Rc<Self>, id: String, label: String) -> Result<(), String> {
        self.change(async move |this| {
            let cluster = this.served(&id)?;
            let new = Enrolment {
                label,
                ..cluster.enrolment.borrow().clone()
            };
            new.check()?;
            this.save(&id, &new).await?;
            cluster.enrolment.replace(new);
            Ok(())
        })
        .await
    }

    /// Stops serving a cluster, and deletes its files.
    pub(super) async fn remove(self: &Rc<Self>, id: String) -> Result<(), String> {
        self.change(async move |this| {
            let entry = this.clusters.borrow_mut().remove(&id);
            let entry = entry.ok_or_else(|| unknown(&id))?;
            if let Ok(cluster) = entry {
                cluster.close().await;
            }
            // The state goes first. Left behind, it could return as an old copy of itself.
            let paths = ["state", "toml"].map(|kind| this.path(&id, kind));
            blocking(move || paths.iter().try_for_each(|path| durable::remove(path)))
                .await
                .map_err(|error| format!("cannot delete the files of {id}: {error}"))?;
            tracing::info!("{id}: removed");
            Ok(())
        })
        .await
    }

    async fn change<T: 'static>(
        self: &Rc<Self>,
        change: impl AsyncFnOnce(&Self) -> Result<T, String> + 'static,
    ) -> Result<T, String> {
        let this = Rc::clone(self);
        let task = spawn_local(async move {
            let _alone = this.changing.lock().await;
            change(&this).await
        });
        task.await.map_err(|error| error.to_string())?
    }

    async fn update(
        &self,
        cluster: &Rc<Cluster>,
        new: Enrolment,
    ) -> Result<Option<Withdrawal>, String> {
        let id = &cluster.id;
        if cluster.view().is_none() {
            return Err("the witness has just restarted or removed this cluster".to_owned());
        }
        let trust = new.check()?;
        self.refuse_ambiguous(id, &new, &trust)?;
        self.save(id, &new).await?;
        tracing::info!("{id}: its nodes, lease or certificates have changed");
        let before = cluster.trust.replace(trust);
        let is_withdrawn = !cluster.trust.borrow().includes(&before);
        let withdrawal = is_withdrawn.then(|| Withdrawal(Rc::clone(cluster)));
        cluster.enrolment.replace(new.clone());
        if !cluster.apply_roster() {
            cluster.close().await;
            self.start(id, new).await?;
        }
        Ok(withdrawal)
    }

    /// Refuses authorities that would attract the connections of another cluster.
    fn refuse_ambiguous(&self, id: &str, new: &Enrolment, trust: &Trust) -> Result<(), String> {
        let mut named = self.named(&new.resource, &new.node).into_iter();
        if named.any(|c| c.id != id && c.trust.borrow().shares_a_subject(trust)) {
            return Err(
                "another cluster on this witness has the same resource name, and an authority \
                 with the same subject: create the authority with another subject"
                    .to_owned(),
            );
        }
        Ok(())
    }

    async fn start(&self, id: &str, enrolment: Enrolment) -> Result<(), String> {
        let entry = Cluster::open(id.to_owned(), enrolment, self.path(id, "state")).await;
        self.list(id, entry.clone());
        entry.map(drop)
    }

    fn list(&self, id: &str, entry: Entry) {
        if let Err(why) = &entry {
            tracing::error!("{id} is not served: {why}");
        }
        self.clusters.borrow_mut().insert(id.to_owned(), entry);
    }

    async fn save(&self, id: &str, enrolment: &Enrolment) -> Result<(), String> {
        let (path, text) = (self.path(id, "toml"), enrolment.text());
        blocking(move || durable::write(&path, text.as_bytes(), 0o600, true))
            .await
            .map_err(|error| format!("the witness cannot write its file for {id}: {error}"))
    }

    fn path(&self, id: &str, kind: &str) -> PathBuf {
        self.dir.join(format!("{id}.{kind}"))
    }
}

fn unknown(id: &str) -> String {
    format!("there is no cluster {id:?}: `repl-witness list` shows the names")
}

/// Explains why an enrolment is refused whose name exists, but whose authority does not.
fn why_taken(id: &str, entry: &Entry, new: &Enrolment) -> String {
    let Ok(cluster) = entry else {
        return format!(
            "{id} exists, with unusable files (see repl-witness list): run `repl-witness remove \
             {id}` first"
        );
    };
    let node = cluster.enrolment.borrow().node.clone();
    if node == new.node {
        return format!(
            "nothing was changed: {id} is served with newer certificates than this enrolment has, \
             and needs no new one. `replctl certs witness` on one of its hosts prints a current one"
        );
    }
    format!(
        "nothing was changed: {id} is served as {node}, and this enrolment is for {}. To rename \
         the witness, treat {node} as lost: see witness.md",
        new.node
    )
}

/// Keeps one cluster from filling the queue of changes, which all clusters share.
fn permit_change(cluster: &Cluster) -> Result<OwnedSemaphorePermit, String> {
    let permit = Arc::clone(&cluster.changes).try_acquire_owned();
    permit.map_err(|_| "the witness is busy with other changes of this cluster: try again".into())
}

async fn blocking(work: impl FnOnce() -> io::Result<()> + Send + 'static) -> io::Result<()> {
    spawn_blocking(work).await?
}
