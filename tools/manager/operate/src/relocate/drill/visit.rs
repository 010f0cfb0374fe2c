//! One move of a drill, and the judgement of the service on that host.

use std::time::Duration;

use repl_base::Failure;
use repl_base::system::programs::{wait_until, within};
use repl_base::ui::output::say;
use repl_cluster::manager::admin::offer::Work;
use repl_cluster::manager::admin::service::{Outage, Remedy, ServiceReport};

use super::faults::{self, Known};
use crate::relocate::nodes::{NodeAnswer, Nodes};
use crate::relocate::{MoveArgs, checks, offer, run_command};

/// How long the cluster may take to be free of faults after a move.
const SETTLE: Duration = Duration::from_secs(20);

/// Why a host has not passed.
pub(super) enum Setback {
    /// The move did not begin, as during calls. That says nothing about the host.
    NotMoved(Failure),
    /// The verdict names the fault by itself: the host has lost items, or cannot take over.
    Reported(Failure),
    /// The fault shows only while the service is on the host.
    Hidden(Failure),
}

pub(super) struct Visit<'a> {
    pub(super) nodes: &'a Nodes<'a>,
    pub(super) host: &'a str,
    pub(super) known: &'a Known<'a>,
    pub(super) timeout: Duration,
    pub(super) when_idle: bool,
}

impl Visit<'_> {
    /// Moves the service, and judges it. Returns the parts of the offer that were not compared.
    pub(super) fn run(&self) -> Result<Vec<String>, Setback> {
        let (nodes, host, before) = (self.nodes, self.host, self.last_move());
        self.move_service()?;
        // No move follows the one home. A lost request only means the usual wait.
        if host != self.known.home {
            let _ = offer::order(nodes, host, Work::Hurry);
        }
        let judged = self.await_start().and_then(|()| self.await_soundness());
        if let Some(outage) = self.last_move().filter(|new| Some(new) != before.as_ref()) {
            let seconds = Duration::from_millis(outage.length_ms).as_secs_f64();
            say(&format!(
                "{host}: took over after an outage of {seconds:.1} s"
            ));
        }
        judged.map_err(Setback::Hidden)?;
        let gaps = offer::await_comparison(nodes, host, self.timeout)
            .require_all("the service has lost these items")
            .map_err(Setback::Reported)?;
        // The service may have failed during that wait.
        within(SETTLE, || self.judge()).map_err(Setback::Hidden)?;
        let probe = match nodes.config.service.iter().any(|own| own.probe.is_some()) {
            true => "the probe succeeds",
            false => "the units run, without a probe",
        };
        let audit = match self.report() {
            Some(report) if !report.audit.is_empty() => "the audit has no new finding",
            _ => "the audit has no finding",
        };
        say(&format!("{host}: {probe}, and {audit}"));
        Ok(gaps)
    }

    /// Waits while a failed service leaves the host. That would end the next move, and blame its
    /// target.
    pub(super) fn await_failover(&self) {
        let stays = |node: &NodeAnswer| {
            node.name() != self.host || node.report().is_some_and(ServiceReport::works)
        };
        wait_until(SETTLE, || self.nodes.ask().primary().is_some_and(stays));
    }

    fn move_service(&self) -> Result<(), Setback> {
        // The previous move may have left this host behind for a moment.
        let epoch = within(SETTLE, || self.epoch_elsewhere()).map_err(Setback::Reported)?;
        let args = MoveArgs {
            target: self.host.to_owned(),
            when_idle: self.when_idle,
            timeout: Some(self.timeout.as_secs()),
        };
        run_command(self.nodes.config, self.nodes.here, &args).map_err(|why| {
            match self.epoch_elsewhere() {
                Ok(now) if epoch.is_some() && now == epoch => Setback::NotMoved(why),
                _ => Setback::Hidden(why),
            }
        })
    }

    /// Returns the epoch in which the service works on another host. Fails if it could not move.
    fn epoch_elsewhere(&self) -> Result<Option<u64>, Failure> {
        let answers = self.nodes.ask();
        checks::cluster(self.nodes.config, &answers, self.host)?;
        let serves = |node: &&NodeAnswer| {
            node.name() != self.host && node.report().is_some_and(ServiceReport::works)
        };
        Ok(answers
            .primary()
            .filter(serves)
            .map(|node| node.status.epoch))
    }

    fn report(&self) -> Option<ServiceReport> {
        offer::report_of(self.nodes, self.host)
    }

    /// Returns the outage of the latest move to the host.
    fn last_move(&self) -> Option<Outage> {
        let mut outages = self.report()?.outages.into_iter();
        outages.rfind(|outage| matches!(outage.remedy, Remedy::MovedFrom(_)))
    }

    /// Repeats `check` until it succeeds, or until the phones are known to be without service.
    fn await_check(
        &self,
        limit: Duration,
        check: impl Fn() -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        within(limit, || {
            match offer::lacks_phone_port(self.nodes, self.host) {
                true => Ok(()),
                false => check(),
            }
        })
    }

    /// Waits until the service has started and is audited, or no longer runs there.
    fn await_start(&self) -> Result<(), Failure> {
        let audited = self.await_check(self.timeout, || match self.report() {
            Some(report) if report.works() && !report.is_audited => Err(Failure::Failed(
                "the audit has no result: run replctl check there".to_owned(),
            )),
            _ => Ok(()),
        });
        // FreePBX goes on with its start long after Asterisk answers.
        wait_until(self.timeout, || {
            !self
                .report()
                .is_some_and(|own| own.causes().is_still_starting)
        });
        audited
    }

    fn await_soundness(&self) -> Result<(), Failure> {
        self.await_check(SETTLE, || self.judge())
    }

    /// Succeeds if the service works on the host, which has no new fault.
    fn judge(&self) -> Result<(), Failure> {
        let answers = self.nodes.ask();
        let report = answers.get(self.host).ok().and_then(NodeAnswer::report);
        let faults = self
            .known
            .revealed(faults::all(self.nodes.config, &answers), self.host);
        if !faults.is_empty() {
            Err(Failure::Failed(faults.join("; ")))
        } else if report.is_some_and(|own| own.works() && own.is_audited) {
            Ok(())
        } else {
            Err(Failure::Failed(
                "the service does not keep running there".to_owned(),
            ))
        }
    }
}
