//! Tests of the planners. `REFRESH=1 fire.sh living new_hosts` records their facts on real hosts.

mod interruptions;
mod model;
mod plans;

use repl_base::Failure;

use super::args::Request;
use super::facts::{Backup, Facts, Mark, User};
use super::plan::{self, Course, Goal, Plan};

fn mark(record: &str) -> Mark {
    Mark {
        record: record.into(),
        name: "before restore 2026-03-01 10:00:00".into(),
    }
}

/// A command, with all that it would observe.
#[derive(Clone)]
struct Scene {
    facts: Facts,
    backup: Backup,
    request: Request,
    abandons: bool,
}

impl Scene {
    fn recorded(json: &str) -> Self {
        let (facts, backup) = serde_json::from_str(json).unwrap();
        Self {
            facts,
            backup,
            request: Request::default(),
            abandons: false,
        }
    }

    /// The active host pbx-a of a protected phone system.
    fn living() -> Self {
        Self::recorded(include_str!("tests/living.json"))
    }

    /// The first new host pbx-c after a fire, with one setting that differs from the backup.
    fn new_host() -> Self {
        Self::recorded(include_str!("tests/new-host.json"))
            .with(|s| s.backup.settings.differing = vec!["/etc/mysql/my.cnf".into()])
    }

    /// A cluster without a service.
    fn plain() -> Self {
        Self::living().with(|Self { facts, backup, .. }| {
            (facts.has_section, facts.has_failover, facts.has_manager) = (false, false, false);
            (facts.phase, facts.others[0].phase) = (None, None);
            (facts.stage, facts.volumes[0].user) = (Default::default(), User::Nobody);
            backup.service_volumes.clear();
            backup.mounted.clear();
        })
    }

    fn with(mut self, change: impl FnOnce(&mut Self)) -> Self {
        change(&mut self);
        self
    }

    fn add_volume(&mut self) {
        let (mut own, mut saved) = (
            self.facts.volumes[0].clone(),
            self.backup.volumes[0].clone(),
        );
        (own.name, saved.name, own.user) = ("more".into(), "more".into(), User::Nobody);
        self.facts.volumes.push(own);
        self.backup.volumes.push(saved);
    }

    fn course(&self) -> Result<Course, Failure> {
        let goal = match self.abandons {
            true => Goal::Abandon,
            false => Goal::Restore(Box::new(self.request.clone())),
        };
        plan::course(&self.facts, &goal)
    }

    fn plan(&self) -> Result<Plan, Failure> {
        match self.course()? {
            Course::Ready(plan) => Ok(plan),
            Course::Needs(wanted) => {
                let mut backup = self.backup.clone();
                backup.setup.take_if(|_| !wanted.may_install);
                plan::restore(&self.facts, &wanted, &backup)
            }
        }
    }
}
