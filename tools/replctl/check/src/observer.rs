//! The columns of the table of observers, and the loop over its rows.

use repl_cluster::admin::Problem;
use repl_cluster::manager::config::service::ServiceConfig;

use crate::host::{Host, Outcome};

/// The parts of the table, in their order. In each, the manager's rows follow the disk's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    Access,
    /// From here to [`Stage::Paths`], observers use the node's disks. None runs while one hangs.
    Start,
    Files,
    Platform,
    Paths,
    Daemon,
    Peers,
    Cluster,
}

/// A command that runs observers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum User {
    Check,
    /// `init` and `check --new-config`, which refuse after a failure, because another config can end it.
    Layout,
    /// `check --new-config`, after the rows of [`User::Layout`].
    Install,
    /// `init`, which only prints the problems.
    Init,
    /// `drbd`, before it takes the disks. It refuses after a failure, and prints no warning.
    Drbd,
    Protect,
}

type Condition = fn(&Host<'_>) -> bool;
type Look = Box<dyn Fn(&Host<'_>) -> Vec<Outcome>>;

pub struct Observer {
    stage: Stage,
    subject: &'static str,
    users: &'static [User],
    applies: Condition,
    look: Look,
}

pub fn always(_: &Host<'_>) -> bool {
    true
}

/// An observer that cannot look returns [`Problem::unchecked`], and never passes.
pub fn row<T: Found + 'static>(
    stage: Stage,
    subject: &'static str,
    users: &'static [User],
    applies: Condition,
    look: impl Fn(&Host<'_>) -> T + 'static,
) -> Observer {
    Observer {
        stage,
        subject,
        users,
        applies,
        look: Box::new(move |host| look(host).outcomes()),
    }
}

/// Makes an observer for the hosts that have a service.
pub fn of_service<T>(look: fn(&Host<'_>, &ServiceConfig) -> T) -> impl Fn(&Host<'_>) -> Option<T> {
    move |host| host.service().map(|service| look(host, service))
}

pub(crate) fn run<'a>(host: &mut Host<'_>, user: User, rows: impl Iterator<Item = &'a Observer>) {
    let mut rows = Vec::from_iter(rows.filter(|row| row.users.contains(&user)));
    rows.sort_by_key(|row| row.stage);
    for row in rows {
        let uses_disks = (Stage::Start..=Stage::Paths).contains(&row.stage);
        if (!uses_disks || host.disk_answers()) && (row.applies)(host) {
            for outcome in (row.look)(host) {
                host.add(row.subject, outcome);
            }
        }
    }
}

/// The types that an observer can return.
pub trait Found {
    fn outcomes(self) -> Vec<Outcome>;
}

impl Found for Outcome {
    fn outcomes(self) -> Vec<Outcome> {
        vec![self]
    }
}

impl Found for Problem {
    fn outcomes(self) -> Vec<Outcome> {
        vec![Err(self)]
    }
}

impl<T: Found> Found for Option<T> {
    fn outcomes(self) -> Vec<Outcome> {
        self.map_or(Vec::new(), T::outcomes)
    }
}

impl<T: Found> Found for Vec<T> {
    fn outcomes(self) -> Vec<Outcome> {
        self.into_iter().flat_map(T::outcomes).collect()
    }
}

impl<T: Found> Found for Result<Vec<T>, Problem> {
    fn outcomes(self) -> Vec<Outcome> {
        self.map_or_else(Found::outcomes, Found::outcomes)
    }
}

#[cfg(test)]
mod tests {
    use repl_cluster::admin::{Code, Problem, Status};

    use super::Stage::{Access, Daemon, Files};
    use super::User::{Check, Init};
    use super::*;

    #[test]
    fn a_user_gets_its_rows_by_stage_and_none_that_would_wait_for_a_hung_disk() {
        let problem = |_: &Host<'_>| Problem::warning(Code::NoTls, "");
        let rows = [
            row(Daemon, "later", &[Check], |h| h.has(Code::NoTls), problem),
            row(Files, "disk", &[Check, Init], always, problem),
            row(Access, "first", &[Check], always, problem),
            row(Access, "never", &[Check], |_| false, problem),
        ];
        let site = repl_testing::Site::new("a");
        let _repld = site.mock_repld();
        let status = repl_cluster::admin::client::status_of(site.node()).unwrap();
        let hangs = Problem::failure(Code::DiskHangs, "");
        for (user, findings, expected) in [
            (Check, vec![], "first disk later"),
            (Check, vec![hangs], "first later"),
            (Init, vec![], "disk"),
        ] {
            let mut host = Host::new(&site.config, site.node());
            host.report = Some(Status::merge(status.clone(), findings));
            run(&mut host, user, rows.iter());
            let subjects = Vec::from_iter(host.lines.iter().map(|line| line.0));
            assert_eq!(subjects.join(" "), expected);
        }
    }
}
