//! `replctl auto-failover`: keeps a service running where the resource is Primary, and sees to it that some node is, without a cluster
//! manager.
//!
//! One of these runs beside `repld` on every data node. It is a process of its own, so that it stops the service also when `repld` is
//! killed or hangs. It decides nothing about data: `promote` does, with a majority. What it adds is when to ask for that, and that the
//! service runs on one node at a time:
//!
//! - **It starts the service** only on a Primary whose lease runs, as it heard from `repld` a moment ago.
//! - **It stops it before the lease ends**: when the lease was not renewed for most of its length, when `repld` is gone or does not
//!   answer, or when this node is not Primary any more. Until the lease's end (and `start_delay_ms` more) the service may stop
//!   by itself, then it is killed. Nobody else can be promoted before a lease ends.
//! - **It tells the others** once `repld` has ended, and the service too. Only then one of them can be promoted earlier.
//! - **It asks for promotion** on a node that has the newest data and reaches a majority, when the last lease that it heard of is
//!   over. The node with the longest log asks first, the others a lease later each.
//!
//! With `early = true` the service is started before that, while the lease of a lost Primary runs out ([`early`]): it runs on two nodes then, and
//! speaks to the outside on one.
//!
//! The service ends by itself, or can not be started: this node stops being Primary, and leaves it to the others for a while.
//!
//! [`news`] asks `repld` without ever holding anything else up, [`judge`] says what a status means, [`service`] starts and stops.
//! [`track`] and [`reporter`] tell `repld` the state of the service, and [`handover`] follows a move.

mod command;
mod descendants;
mod early;
mod handover;
mod judge;
mod news;
mod process;
mod reporter;
mod service;
mod supervisor;
mod term;
mod track;

use std::path::Path;
use std::sync::atomic::Ordering;
use std::thread::park_timeout;
use std::time::Duration;

use nbd_server::admin::client::as_it_runs;
use nbd_server::admin::service::Phase;
use nbd_server::admin::{Request, Status};
use nbd_server::config::{Config, Failover, Node, NodeRole};
use nix::time::{ClockId, clock_gettime};

use crate::{Failure, signals};
use early::Early;
use handover::{Duty, Handover};
use judge::{Standing, judge};
use news::{Asked, News};
use reporter::Reporter;
use service::Service;
pub(crate) use supervisor::run_if_asked as run_supervisor_if_asked;
use term::Term;
use track::Track;

/// How often everything is looked at, without news.
const TICK: Duration = Duration::from_millis(25);
/// The pause after a promotion, or a demotion, that failed.
const RETRY: Duration = Duration::from_millis(500);
/// How long the first answer of `repld` is waited for.
const FIRST_NEWS: Duration = Duration::from_secs(1);
/// How long a promotion is tried.
const PROMOTE_TIMEOUT_MS: u64 = 5_000;
/// How long a node whose service failed leaves it to the others.
const REST: Duration = Duration::from_secs(30);
/// If none of them takes over for so many leases it does not rest any longer.
const REST_LEASES: u32 = 5;
/// A lease of which less than this share is left is as good as over: the service is told to stop.
const STOP_SHARE: u32 = 4;
/// With less than this share left it is killed.
const KILL_SHARE: u32 = 8;

/// The time, on a clock that goes on while the host sleeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Moment(Duration);

impl Moment {
    fn now() -> Self {
        let now = clock_gettime(ClockId::CLOCK_BOOTTIME).map(Duration::from);
        Self(now.unwrap_or_default())
    }

    fn after(self, time: Duration) -> Self {
        Self(self.0.saturating_add(time))
    }

    fn before(self, time: Duration) -> Self {
        Self(self.0.saturating_sub(time))
    }
}

/// Runs until it is told to end by SIGTERM or SIGINT, or its terminal is closed; then the service is stopped and the node demoted.
pub(crate) fn run(config: &Config, node: &Node) -> Result<(), Failure> {
    let Some(failover) = &config.failover else {
        return Err(Failure::Usage(format!(
            "{} has no [failover] table: add one on every node, with unit = \"pbx.target\" or \
             command = \"/usr/local/sbin/pbx\"",
            config.file.display()
        )));
    };
    if node.role == NodeRole::Witness {
        return Err(Failure::Usage(format!(
            "{} is a witness and never becomes Primary: run auto-failover on the data nodes only",
            node.name
        )));
    }
    let ended = signals::told_to_end()
        .map_err(|error| Failure::Failed(format!("cannot install signal handlers: {error}")))?;
    let node = as_it_runs(node);
    let mut keeper = Keeper::new(config, &node, failover)?;
    while !keeper.is_done(ended.load(Ordering::Relaxed) || keeper.news.is_of_other_node()) {
        park_timeout(TICK);
    }
    Ok(keeper.news.other_node()?)
}

/// What is known and under way.
struct Keeper<'a> {
    config: &'a Config,
    failover: &'a Failover,
    node: &'a Node,
    news: News,
    service: Service,
    /// How long a lease is.
    lease: Duration,
    /// How long the next ones are to be.
    next_lease: Duration,
    /// Until when the one was given that ran when that was changed.
    given_until: Option<Moment>,
    /// Until when this node may serve, as far as is known.
    lease_until: Option<Moment>,
    /// The newest one in which it was Primary, until the others know that it is over.
    term: Option<Term>,
    /// Who was Primary last, as far as was heard.
    former: Option<String>,
    /// Since when it is Primary.
    primary_since: Option<Moment>,
    /// Since when it could be promoted.
    fit_since: Option<Moment>,
    /// The service is not started before this, and the others come first.
    not_before: Moment,
    /// No promotion is asked for before this, in any case.
    retry_at: Moment,
    asked: Asked,
    /// The service is to be stopped, and the node demoted then.
    giving_up: bool,
    /// No demotion is asked for before this.
    demote_at: Moment,
    early: Early,
    handover: Handover,
    track: Track,
    reporter: Reporter,
}

impl<'a> Keeper<'a> {
    fn new(config: &'a Config, node: &'a Node, failover: &'a Failover) -> Result<Self, Failure> {
        let place = Path::new(&node.run_dir);
        let environment = [
            ("REPLICATOR_RESOURCE", config.resource.clone()),
            ("REPLICATOR_NODE", node.name.clone()),
            ("REPLICATOR_CONFIG", config.file.display().to_string()),
            (
                "REPLICATOR_NBD_SOCKET",
                node.nbd_socket().display().to_string(),
            ),
            ("REPLICATOR_RUN_DIR", place.display().to_string()),
        ];
        say(&format!(
            "watching node {} of resource {}",
            node.name, config.resource
        ));
        let news = News::start(node)?;
        // What runs from before is judged by what is known then.
        let began = Moment::now();
        while news.newest(Moment::now()).is_none()
            && !news.is_of_other_node()
            && Moment::now() < began.after(FIRST_NEWS)
        {
            park_timeout(TICK);
        }
        Ok(Self {
            config,
            failover,
            node,
            news,
            service: Service::new(&failover.service, &environment),
            lease: Duration::from_millis(config.policy.lease_ms.into()),
            next_lease: Duration::from_millis(config.policy.lease_ms.into()),
            given_until: None,
            lease_until: None,
            term: None,
            former: None,
            primary_since: None,
            fit_since: None,
            not_before: Moment::now(),
            retry_at: Moment::now(),
            asked: Asked::default(),
            giving_up: false,
            demote_at: Moment::now(),
            early: Early::new(Moment::now()),
            handover: Handover::default(),
            track: Track::default(),
            reporter: Reporter::start(node)?,
        })
    }

    /// Does what is due; `true` once it has ended as it was told to.
    fn is_done(&mut self, told_to_end: bool) -> bool {
        let now = Moment::now();
        let answer = self.news.newest(now);
        let asked_at = answer.as_ref().map(|answer| answer.at);
        let early = answer.as_ref().and_then(|a| early::phase(&a.status));
        if let Some(answer) = &answer {
            self.heed_length(&answer.status);
        }
        if let Some(primary) = answer.as_ref().and_then(|a| a.status.primary.as_ref()) {
            self.former = Some(primary.clone());
        }
        let standing = answer.as_ref().map_or(Standing::Silent, |answer| {
            judge(
                &answer.status,
                self.config,
                answer.at,
                self.former.as_deref(),
            )
        });
        let status = answer.as_ref().map(|answer| &*answer.status);
        let standing = status.map_or(standing, |status| self.follow_move(status, standing, now));
        self.report(status, now);
        self.note(&standing, now);
        if let (Standing::Primary { lease_until }, Some(answer)) = (&standing, answer) {
            self.term = Term::of(answer, *lease_until);
        }
        self.asked.look();
        if let Some(said) = self.service.look(now) {
            say(&said);
            if !self.early.has_ended(now) {
                self.track.fail(&said, now);
                self.give_up("the service has ended", now);
            }
        }
        if told_to_end && !self.giving_up {
            say(if self.news.is_of_other_node() {
                "the repld on this host belongs to another node: stopping the service"
            } else {
                "shutting down: stopping the service and demoting this node"
            });
            self.giving_up = true;
        }
        self.follow_early(early, now);
        let holds = self.holds(now);
        let quiet = self.early.is_quiet();
        if self.service.is_wanted() && !quiet && (!holds || self.giving_up) {
            self.stop(now, holds);
        }
        if !holds && !quiet {
            // A lease that ends leaves no time for what was meant to stop in peace.
            self.service.kill_at(self.end_of_service(now));
        }
        if self.service.is_stopped()
            && let Some(term) = self.term.take_if(|term| term.has_ended())
        {
            term.tell_others(self.config, self.node, now);
        }
        if self.giving_up {
            // What was said before a request was answered says nothing of what that did.
            let seen = self.asked.is_seen_at(asked_at.unwrap_or(now));
            return seen && self.demote(&standing, told_to_end, now);
        }
        match standing {
            Standing::Primary { .. } if holds => self.start(now),
            Standing::Early { place: 0 } => self.start_early(early, now),
            Standing::Fit { place } => {
                if place == 0 {
                    self.start_early(early, now);
                }
                self.promote(place, now);
            }
            _ => {}
        }
        false
    }

    /// Applies a planned move. Returns the standing that this node acts on.
    fn follow_move(&mut self, status: &Status, standing: Standing, now: Moment) -> Standing {
        let view = self.reporter.view();
        match self.handover.duty(view, status, standing, now) {
            Duty::None => standing,
            Duty::Wait => Standing::Secondary,
            Duty::TakeOver(first) => {
                self.not_before = now;
                first
            }
            Duty::Release(to) => {
                if !std::mem::replace(&mut self.giving_up, true) {
                    say(&format!(
                        "moving to {to}: stopping the service and demoting this node"
                    ));
                }
                standing
            }
        }
    }

    /// Tells `repld` the state of the service.
    fn report(&mut self, status: Option<&Status>, now: Moment) {
        let served = status.filter(|status| status.primary.is_some() && !self.giving_up);
        let epoch = served.map(|status| status.epoch);
        self.track.follow(epoch, self.failover.start_delay, now);
        let phase = if self.service.is_stopped() {
            Phase::Stopped
        } else if !self.service.is_wanted() || self.giving_up {
            Phase::Stopping
        } else if self.service.has_started() && !self.early.is_quiet() {
            Phase::Running
        } else {
            Phase::Starting
        };
        let mut report = self.track.report(phase, now);
        // A promotion that is still being tried would succeed as soon as the Primary steps down.
        report.accepted = self.handover.accepted().filter(|_| !self.asked.is_open());
        self.reporter.offer(report);
    }

    /// `replctl adjust` changes how long leases are. The one that was given before holds until its end: no node forgets the longest that it
    /// was told of. `repld` counts anew, and may have none for a moment.
    fn heed_length(&mut self, status: &Status) {
        let next = Duration::from_millis(status.limits.lease_ms.into());
        if next != self.next_lease {
            self.next_lease = next;
            self.given_until = self.lease_until;
        }
        let left = Duration::from_millis(status.lease_left_ms.unwrap_or(0));
        // A longer one counts once it is given: that little is left of the former is no sign that it is not renewed.
        if next < self.lease || left > self.lease {
            self.lease = next;
        }
    }

    /// Takes note of what `repld` said.
    fn note(&mut self, standing: &Standing, now: Moment) {
        match standing {
            Standing::Primary { lease_until } => {
                self.lease_until = self.given_until.max(Some(*lease_until));
                self.primary_since = self.primary_since.or(Some(now));
            }
            // Whatever lease it had ends as it was going to.
            Standing::Silent => self.primary_since = None,
            // It is not Primary: others may be, now.
            _ => (self.lease_until, self.given_until, self.primary_since) = (None, None, None),
        }
        if !matches!(standing, Standing::Fit { .. }) {
            self.fit_since = None;
        }
    }

    /// Whether the lease runs for long enough that the service can be left alone.
    fn holds(&self, now: Moment) -> bool {
        let enough = |until: Moment| now < until.before(self.lease / STOP_SHARE);
        self.primary_since.is_some() && self.lease_until.is_some_and(enough)
    }

    /// When the service has to have ended, so that no other node's can have started.
    fn end_of_service(&self, now: Moment) -> Moment {
        let lease = self
            .lease_until
            .map(|until| until.before(self.lease / KILL_SHARE));
        lease.unwrap_or(now).after(self.failover.start_delay)
    }

    fn start(&mut self, now: Moment) {
        let since = self.primary_since.unwrap_or(now);
        if self.service.is_wanted()
            || !self.service.is_stopped()
            || now < self.not_before
            || now < since.after(self.failover.start_delay)
        {
            return;
        }
        say("this node is Primary: starting the service");
        if let Err(why) = self.service.start() {
            say(&why);
            self.track.fail(&why, now);
            self.give_up("the service cannot be started", now);
        }
    }

    fn stop(&mut self, now: Moment, holds: bool) {
        let kill_at = if holds {
            now.after(self.failover.stop_timeout)
        } else {
            say(
                "the lease was not renewed, or this node is no longer Primary: stopping the \
                 service",
            );
            self.end_of_service(now)
        };
        self.service.stop(kill_at);
    }

    /// Leaves the service to the others.
    fn give_up(&mut self, why: &str, now: Moment) {
        say(&format!(
            "{why}: demoting this node, and leaving the service to other nodes for {} s",
            REST.as_secs()
        ));
        self.giving_up = true;
        self.not_before = now.after(REST);
    }

    /// Demotes the node once the service is stopped; `true` if that was the end.
    fn demote(&mut self, standing: &Standing, told_to_end: bool, now: Moment) -> bool {
        if !self.service.is_stopped() {
            return false;
        }
        if matches!(standing, Standing::Primary { .. }) {
            if now >= self.demote_at {
                self.demote_at = now.after(RETRY);
                // What the service left attached does not keep it.
                self.asked
                    .ask(self.node, Request::Demote { force: true }, &self.news);
            }
            return false;
        }
        self.giving_up = false;
        told_to_end
    }

    fn promote(&mut self, place: u32, now: Moment) {
        let since = *self.fit_since.get_or_insert(now);
        let rests = now < self.not_before;
        let place = place + if rests { REST_LEASES } else { 0 };
        let due = since.after(place * self.lease);
        let free = self.service.is_stopped() || self.early.is_quiet();
        if now < due.max(self.retry_at) || self.asked.is_open() || !free {
            return;
        }
        say("there is no Primary, and this node has the newest data: promoting it");
        let request = Request::Promote {
            timeout_ms: PROMOTE_TIMEOUT_MS,
            force: false,
        };
        self.retry_at = now.after(RETRY);
        self.not_before = now;
        self.asked.ask(self.node, request, &self.news);
    }
}

fn say(text: &str) {
    eprintln!("replctl: {text}");
}

#[cfg(test)]
mod tests;
