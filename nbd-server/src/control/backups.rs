//! Keeps the results of backups for the status, and warns of faults in them and in their storage.
//!
//! Each data node copies the results from its peers' status and saves them. So a new Primary has
//! the age of the last good backup, even if the host that made it is gone.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use repl_cluster::admin::backup::{BackupStatus, Results, Storage};
use repl_cluster::admin::{Problem, Role, Severity, Status, backups};
use repl_cluster::config::backup::Method;
use repl_cluster::node::backups::{ResultFile, observe};

use crate::control::common::Context;

/// How often this host's result is read while a backup runs, and after a change.
const TICK: Duration = Duration::from_millis(500);
/// A backup is overdue after this many periods. The second one leaves time for the copy.
const OVERDUE_PERIODS: u64 = 2;

fn now_ms() -> u64 {
    repl_cluster::host::clock::time_of_day().0
}

/// This node's view of the cluster's backups.
#[derive(Debug)]
pub(super) struct Backups {
    cx: Rc<Context>,
    results: RefCell<Results>,
    is_running: Cell<bool>,
    /// The peers whose last report had no `[backup]`.
    peers_without: RefCell<BTreeSet<String>>,
    storage: RefCell<Option<Storage>>,
    /// The repository in each peer's last report.
    peer_storages: RefCell<BTreeMap<String, Storage>>,
}

impl Backups {
    pub(super) fn load(cx: &Rc<Context>) -> Self {
        Self {
            cx: Rc::clone(cx),
            results: RefCell::new(ResultFile::Cluster.load(&cx.node())),
            is_running: Cell::new(false),
            peers_without: RefCell::default(),
            storage: RefCell::default(),
            peer_storages: RefCell::default(),
        }
    }

    /// Returns `[backup] every`, if this node has that table.
    fn period(&self) -> Option<Duration> {
        Some(self.cx.config().nodes[self.cx.me].backup()?.every)
    }

    /// Reads the results of this host's runs, and saves all results after a change.
    pub(super) async fn follow_host(self: Rc<Self>) {
        let (mut saved, mut has_warned) = (self.results.borrow().clone(), false);
        let (mut schedule, mut turn) = (self.cx.check_schedule(TICK), self.cx.looks.join());
        while !self.cx.is_stopping() {
            if self.period().is_some() {
                match self.refresh(&mut saved).await {
                    Ok(()) => has_warned = false,
                    Err(_) if std::mem::replace(&mut has_warned, true) => {}
                    Err(error) => tracing::warn!("cannot save the date of the backup: {error}"),
                }
            }
            turn.pause(schedule.next(self.is_running.get())).await;
        }
    }

    async fn refresh(&self, saved: &mut Results) -> std::io::Result<()> {
        let node = self.cx.node();
        let has_restic = node
            .backup()
            .is_some_and(|b| matches!(b.method, Method::Restic { .. }));
        let paths = Arc::clone(&self.cx.host.paths);
        let read = move || {
            for file in [ResultFile::Run.path(&node), Storage::path(&node)] {
                paths.add_file(&file);
            }
            (observe(&node), Storage::load(&node))
        };
        let ((own, is_running), storage) = self.cx.worker.run(read).await?;
        let storage = storage.filter(|_| has_restic);
        if self.storage.replace(storage.clone()) != storage {
            // The Primary compares the hosts' repositories.
            self.cx.changes.announce();
        }
        self.is_running.set(is_running);
        self.results.borrow_mut().merge(own);
        self.results
            .borrow_mut()
            .since_ms
            .get_or_insert_with(now_ms);
        let (node, results) = (self.cx.node(), self.results.borrow().clone());
        if results != *saved {
            let save = move || ResultFile::Cluster.save(&node, &results).map(|()| results);
            *saved = self.cx.worker.run(save).await??;
            self.cx.changes.announce();
        }
        Ok(())
    }

    /// Copies the results of another data node.
    pub(super) fn take_report(&self, peer: String, backup: Option<BackupStatus>) {
        if self.period().is_none() || !self.cx.is_data_node(&peer) {
            return;
        }
        let mut without = self.peers_without.borrow_mut();
        let mut storages = self.peer_storages.borrow_mut();
        storages.remove(&peer);
        if let Some(backup) = backup {
            without.remove(&peer);
            storages.extend(backup.storage.map(|storage| (peer, storage.bounded())));
            let before = self.results.borrow().clone();
            self.results.borrow_mut().merge(backup.results);
            if before != *self.results.borrow() {
                self.cx.changes.announce();
            }
        } else {
            without.insert(peer);
        }
    }

    /// Returns the `backup` part of the report, or `None` without `[backup]`.
    pub(super) fn status(&self) -> Option<BackupStatus> {
        let grace_ms = OVERDUE_PERIODS * self.period()?.as_secs() * 1000;
        let (results, now_ms) = (self.results.borrow().clone(), now_ms());
        let good_ms = results.good.as_ref().map(|run| run.time_ms);
        let from_ms = good_ms.or(results.since_ms).unwrap_or(now_ms);
        // A date from a clock that was far ahead must not postpone the warning.
        let is_credible = from_ms <= now_ms.saturating_add(grace_ms);
        Some(BackupStatus {
            age_seconds: good_ms.map(|ms| now_ms.saturating_sub(ms) / 1000),
            overdue_at_ms: if is_credible {
                from_ms.saturating_add(grace_ms)
            } else {
                0
            },
            running: self.is_running.get(),
            storage: self.storage.borrow().clone(),
            results,
        })
    }

    /// Returns the warning. Only the Primary judges the results, so the cluster sends one alert. A
    /// Primary without `[backup]` cannot do that, so the other nodes report it.
    pub(super) fn finding(&self, status: &Status) -> Option<Problem> {
        let (backup, config) = (self.status()?, self.cx.config());
        if status.role != Role::Primary {
            let primary = status.primary.as_ref()?;
            let is_without = self.peers_without.borrow().contains(primary);
            return is_without.then(|| backups::not_set_up(&config, primary));
        }
        if let Some(run) = &backup.results.last
            && let Some(why) = &run.failure
        {
            let finding = if run.damaged {
                backups::damaged
            } else {
                backups::failed
            };
            return Some(finding(&config, &status.node, &run.node, why));
        } else if now_ms() > backup.overdue_at_ms {
            return Some(backups::overdue(&config, &status.node));
        }
        Some(backups::not_expired(&backup.results.last?.expiry_failure?))
    }

    /// Returns the warning about this host's repository. Only the Primary compares the hosts.
    pub(super) fn storage_finding(&self, status: &Status) -> Option<Problem> {
        let (own, config, me) = (self.status()?.storage?, self.cx.config(), &*status.node);
        let is_primary = status.role == Role::Primary;
        if let Some(why) = &own.failure {
            // Some sites mount the storage only on the active host, so this sends no alert.
            let text = format!("a backup on {me} would fail: {why}");
            return Some(backups::storage(&config, [me], Severity::Notice, &text));
        }
        let storages = self.peer_storages.borrow();
        let peers = storages
            .iter()
            .map(|(name, storage)| (name.as_str(), storage))
            .filter(|(name, _)| is_primary && !own.on_own_disk && config.node(name).is_ok());
        let text = own.fault(me, peers.clone())?;
        let hosts = peers.map(|(name, _)| name).chain([me]);
        Some(backups::storage(&config, hosts, Severity::Degraded, &text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::testing::Bench;
    use crate::fixtures::example;
    use repl_cluster::admin::Code;
    use repl_cluster::config::backup::Backup;
    use repl_cluster::node::backups::lock_path;

    const HOUR_MS: u64 = 3_600_000;

    fn daily() -> Bench {
        let bench = Bench::new(2);
        let backup = Backup {
            method: repl_cluster::config::backup::Method::Command {
                program: "/bin/true".into(),
                mount: Vec::new(),
            },
            timeout: Duration::MAX,
            every: Duration::from_millis(24 * HOUR_MS),
            hour: 2,
        };
        bench.configure(|config| config.nodes[0].backup = Some(backup));
        bench
    }

    fn code(backups: &Backups) -> Option<Code> {
        let finding = backups.finding(&example())?;
        assert!(finding.spares_service);
        Some(finding.code)
    }

    #[test]
    fn a_backup_is_overdue_two_periods_after_the_last_good_one_or_after_the_setup() {
        let bench = daily();
        for (time_ms, is_overdue) in [
            (now_ms() - 47 * HOUR_MS, false),
            (now_ms() - 49 * HOUR_MS, true),
            (now_ms() + 49 * HOUR_MS, true),
        ] {
            let backups = Backups::load(&bench.cx);
            backups.results.borrow_mut().since_ms = Some(time_ms);
            assert_eq!(code(&backups), is_overdue.then_some(Code::BackupOverdue));
            backups.results.borrow_mut().since_ms = Some(0);
            backups
                .results
                .borrow_mut()
                .add(Results::default().next_run("b", 1, time_ms));
            assert_eq!(code(&backups), is_overdue.then_some(Code::BackupOverdue));
            assert_eq!(
                backups.finding(&Status {
                    role: Role::Secondary,
                    ..example()
                }),
                None
            );
        }
    }

    #[test]
    fn a_standby_reports_a_primary_that_makes_no_backups() {
        let bench = daily();
        let backups = Backups::load(&bench.cx);
        let standby = Status {
            role: Role::Secondary,
            primary: Some("b".into()),
            ..example()
        };
        backups.take_report("c".into(), None);
        assert_eq!(backups.finding(&standby), None);
        backups.take_report("b".into(), None);
        let finding = backups.finding(&standby).unwrap();
        assert_eq!(finding.code, Code::NoBackup);
        assert!(finding.spares_service);
        backups.take_report("b".into(), backups.status());
        assert_eq!(backups.finding(&standby), None);
    }

    #[test]
    fn a_repository_on_the_own_disk_or_unlike_a_peers_is_a_finding() {
        let bench = daily();
        let backups = Backups::load(&bench.cx);
        let storage = |id: Option<&str>, on_own_disk| {
            Some(Storage {
                id: id.map(str::to_owned),
                failure: None,
                on_own_disk,
            })
        };
        for (is_local, peers, is_found) in [
            (false, storage(Some("1"), false), false),
            (false, storage(Some("2"), false), true),
            (false, None, false),
            (false, storage(None, false), false),
            (true, None, true),
        ] {
            backups.storage.replace(storage(Some("1"), is_local));
            let report = BackupStatus {
                storage: peers,
                ..backups.status().unwrap()
            };
            backups.take_report(bench.cx.config().nodes[1].name.clone(), Some(report));
            let found = backups.storage_finding(&example());
            assert_eq!(found.map(|f| f.spares_service), is_found.then_some(true));
        }
    }

    #[test]
    fn an_unfinished_backup_fails_once_its_lock_is_free_and_a_restart_keeps_that() {
        let bench = daily();
        let (node, backups) = (bench.cx.node(), Backups::load(&bench.cx));
        let lock = std::fs::File::create(lock_path(&node)).unwrap();
        lock.lock().unwrap();
        let mut results = Results::default();
        let mut run = results.next_run("a", 1, now_ms());
        run.failure = Some("interrupted".into());
        results.add(run);
        ResultFile::Run.save(&node, &results).unwrap();
        bench.run(async {
            backups.refresh(&mut Results::default()).await.unwrap();
            assert_eq!((code(&backups), backups.is_running.get()), (None, true));
            lock.unlock().unwrap();
            backups.refresh(&mut Results::default()).await.unwrap();
        });
        assert_eq!(code(&Backups::load(&bench.cx)), Some(Code::BackupFailed));
    }
}
