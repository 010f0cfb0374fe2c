//! `replctl auto-failover`: keeps one node Primary and runs a service there, without a cluster
//! manager.
//!
//! One instance runs beside `repld` on every data node. It is a separate process, so that it can
//! stop the service even if `repld` is killed or hangs. It makes no decisions about data: `promote`
//! does that, with a majority. This module decides when to request a promotion, and ensures that
//! the service runs on one node at a time:
//!
//! - **It starts the service** only if a recent status shows a Primary with a valid lease.
//! - **It stops the service before the lease ends**: when most of the lease has passed without
//!   renewal, when `repld` has exited or does not answer, or when this node is no longer Primary.
//!   The service may shut down cleanly until shortly before the lease ends (plus `start_delay_ms`),
//!   and is then killed. No other node can be promoted before the lease ends.
//! - **It notifies the peers** once both `repld` and the service have exited. Only then can a peer
//!   be promoted before the lease ends.
//! - **It requests promotion** if this node is up to date, reaches a majority, and the last known
//!   lease has expired. The node with the longest log goes first. Each further node waits one more
//!   lease.
//!
//! With `early = true` the service is started while the lease of a lost Primary is still running
//! ([`early`]). The service may then run on two nodes, but answers its clients on only one.
//!
//! During `replctl restart` a [`reservation`] replaces the lease. That command also makes this
//! process [`replace`] its own program, through the [`control`] socket.
//!
//! If the service exits unexpectedly or cannot be started, this node is demoted and gives the other
//! nodes priority for a while. [`placement`] has the exceptions: maintenance, a stopped service,
//! and the choice of a host for `[service]`.
//!
//! [`news`] polls `repld` without blocking the main loop, [`judge`] interprets the status, and
//! [`service`] starts and stops the service. [`track`] and [`reporter`] report the state of the
//! service to `repld`, and [`handover`] follows a planned move. [`leftovers`] cleans up after a
//! command. [`declared`] runs the service of `[service]`.

mod command;
mod control;
mod declared;
pub(crate) mod descendants;
mod devices;
mod early;
mod handover;
mod judge;
mod leftovers;
mod managed;
mod news;
mod placement;
mod process;
mod replace;
mod reporter;
mod reservation;
mod service;
mod supervisor;
mod term;
mod track;

use std::sync::atomic::Ordering;
use std::thread::park_timeout;
use std::time::Duration;

use nbd_server::admin::Status;
use nbd_server::admin::client::as_it_runs;
use nbd_server::admin::service::Phase;
use nbd_server::config::{Config, Failover, Node, NodeRole};
use nbd_server::internal::admin::Request;
use nbd_server::internal::host::clock;
use serde::{Deserialize, Serialize};

use crate::{Failure, signals};
use control::Control;
pub(crate) use control::Running;
pub(crate) use declared::{interfaces, obstacles, update_drop_ins};
use devices::Devices;
use early::Early;
use handover::Handover;
use judge::{Standing, judge};
use leftovers::Leftovers;
use managed::Managed;
pub(crate) use managed::run_helper_if_asked;
use news::{Asked, News};
use placement::Placement;
use replace::{State, Successor};
use reporter::Reporter;
use reservation::Reservation;
use term::Term;
use track::Track;

/// The interval of the main loop when nothing wakes it earlier.
const TICK: Duration = Duration::from_millis(25);
/// The minimum interval between two promotion requests, or two demotion requests.
const RETRY: Duration = Duration::from_millis(500);
/// How long to wait at startup for the first status from `repld`.
const FIRST_NEWS: Duration = Duration::from_secs(1);
/// The timeout of a promotion request, apart from its round trips. A promotion that times out
/// starts over, so this must cover several syncs of a slow witness.
const PROMOTE_TIMEOUT_MS: u64 = 60_000;
/// The leases that are added to that timeout for the round trips to a far witness.
const PROMOTE_LEASES: u64 = 3;
/// How long a node gives the other nodes priority after its service has failed.
const REST: Duration = Duration::from_secs(30);
/// The number of leases after which such a node requests promotion anyway, if no other node has
/// taken over.
const REST_LEASES: u32 = 5;
/// The service is asked to stop when less than `1 / STOP_SHARE` of the lease is left.
const STOP_SHARE: u32 = 4;
/// The service is killed when less than `1 / KILL_SHARE` of the lease is left, plus the start
/// delay.
const KILL_SHARE: u32 = 8;

/// A point in time, on a clock that keeps running while the host is suspended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Moment(Duration);

impl Moment {
    fn now() -> Self {
        Self(Duration::from_nanos(clock::now().0))
    }

    fn after(self, time: Duration) -> Self {
        Self(self.0.saturating_add(time))
    }

    fn before(self, time: Duration) -> Self {
        Self(self.0.saturating_sub(time))
    }
}

/// Runs until SIGTERM or SIGINT arrives or the terminal is closed, then stops the service and
/// demotes the node. With an `offer`, only checks that this program could replace a running one.
pub(crate) fn run(config: &Config, node: &Node, offer: Option<&str>) -> Result<(), Failure> {
    let Some(failover) = &config.failover else {
        return Err(Failure::Usage(format!(
            "{} has no [failover] table: add one on every node, with unit = \"pbx.target\" or \
             command = \"/usr/local/sbin/pbx\", or run replctl protect",
            config.file.display()
        )));
    };
    if node.role == NodeRole::Witness {
        return Err(Failure::Usage(format!(
            "{} is a witness and never becomes Primary: run auto-failover on the data nodes only",
            node.name
        )));
    }
    if let Some(offer) = offer {
        return replace::accept(offer, failover);
    }
    let ended = signals::termination_flag()
        .map_err(|error| Failure::Failed(format!("cannot install signal handlers: {error}")))?;
    let _ = replace::termination_signals().thread_unblock();
    let node = as_it_runs(node);
    let mut keeper = Keeper::new(config, &node, failover)?;
    while !keeper.is_done(ended.load(Ordering::Relaxed) || keeper.news.is_of_other_node()) {
        park_timeout(TICK);
    }
    while keeper.leftovers.is_pending(Moment::now()) {
        keeper.leftovers.remove(&node, Moment::now());
        park_timeout(TICK);
    }
    Ok(keeper.news.other_node()?)
}

/// The state of the failover loop.
struct Keeper<'a> {
    config: &'a Config,
    failover: &'a Failover,
    node: &'a Node,
    news: News,
    service: Managed,
    /// The length of the current lease.
    lease: Duration,
    /// The configured length of future leases.
    next_lease: Duration,
    /// The end of the lease that was running when the lease length last changed.
    given_until: Option<Moment>,
    /// The last known end of this node's lease.
    lease_until: Option<Moment>,
    /// This node's latest term as Primary. Kept until the peers are notified that it has ended.
    term: Option<Term>,
    /// The name of the last known Primary.
    former: Option<String>,
    /// The time at which this node was first seen to be Primary. `None` unless the latest status
    /// shows that role.
    primary_since: Option<Moment>,
    /// The time since which this node has been eligible for promotion.
    fit_since: Option<Moment>,
    /// Until this time the service is not started, and other nodes have priority for promotion.
    not_before: Moment,
    /// The earliest time for the next promotion request.
    retry_at: Moment,
    asked: Asked,
    /// The request that ends a promotion which is no longer wanted.
    cancellation: Asked,
    /// Whether the service is being stopped so that the node can be demoted.
    giving_up: bool,
    /// The earliest time for the next demotion request.
    demote_at: Moment,
    early: Early,
    handover: Handover,
    placement: Placement,
    track: Track,
    reporter: Reporter,
    reservation: Reservation,
    devices: Devices,
    leftovers: Leftovers,
    control: Control,
    successor: Successor,
}

impl<'a> Keeper<'a> {
    fn new(config: &'a Config, node: &'a Node, failover: &'a Failover) -> Result<Self, Failure> {
        say(&format!(
            "watching node {} of resource {}",
            node.name, config.resource
        ));
        let news = News::start(node)?;
        let state = State::inherited()?;
        // Wait for the first status, so that a service that is already running is not stopped for
        // lack of one. A known lease shortens the wait.
        let began = Moment::now();
        let known = state.as_ref().and_then(|state| {
            let until = state.lease_until?.before(state.lease / STOP_SHARE);
            Some(until.max(began.after(state.lease / KILL_SHARE)))
        });
        let until = known.unwrap_or(began.after(FIRST_NEWS));
        while news.newest(Moment::now()).is_none()
            && !news.is_of_other_node()
            && Moment::now() < until
        {
            park_timeout(TICK);
        }
        let passed = state.as_ref().map(|state| state.service.clone());
        let service = Managed::new(config, node, failover, passed).map_err(Failure::Failed)?;
        let successor = Successor::new(failover);
        let mut keeper = Self {
            config,
            failover,
            node,
            news,
            service,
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
            cancellation: Asked::default(),
            giving_up: false,
            demote_at: Moment::now(),
            early: Early::new(Moment::now()),
            handover: Handover::default(),
            placement: Placement::start(config)?,
            track: Track::default(),
            reporter: Reporter::start(node)?,
            reservation: Reservation::default(),
            devices: Devices::default(),
            leftovers: Leftovers::default(),
            control: Control::start(node, successor.clone())?,
            successor,
        };
        if let Some(state) = state {
            keeper.resume(state);
        }
        Ok(keeper)
    }

    /// Runs one iteration of the loop. Returns `true` once a requested shutdown is complete.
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
        self.reservation.read(self.config, self.node, status);
        let reserved = self.is_reserved(now);
        let restarts = reserved || answer.as_ref().is_some_and(|answer| answer.peer_restarts);
        self.follow_orders(answer.as_ref(), standing, now);
        let standing = status.map_or(standing, |status| self.place(status, standing, now));
        let standing = match standing {
            Standing::Fit { .. } | Standing::Early { .. } if restarts => Standing::Secondary,
            standing => standing,
        };
        self.note(&standing, now);
        self.seek_better_host(status, now);
        self.report(status, now);
        if let (Standing::Primary { lease_until }, Some(answer)) = (&standing, &answer) {
            self.term = Term::of(answer.clone(), *lease_until);
        }
        self.asked.look();
        self.cancellation.look();
        if let Some(said) = self.service.look(now) {
            self.on_end(&said, now);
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
        let holds = reserved || self.has_lease(now);
        // A quiet service answers no clients, so it may run without the lease.
        let quiet = self.follow_lease(status, holds, now) || self.early.is_quiet();
        if self.service.is_wanted() && !quiet && (!holds || self.giving_up) {
            self.stop(now, holds);
        } else if self.service.is_wanted() && self.placement.permission.demands_stop() {
            self.service.stop(now.after(self.failover.stop_timeout));
        }
        if !holds && !quiet {
            // An expiring lease cuts short the timeout of a clean stop that is in progress.
            self.service.kill_at(self.end_of_service(now));
        }
        let is_lost = !holds && !quiet && (!self.service.is_stopped() || self.giving_up);
        self.devices.fail_if(is_lost, self.node, now);
        if self.service.is_stopped() {
            self.leftovers.remove(self.node, now);
        }
        if self.service.is_stopped()
            && !reserved
            && let Some(term) = self.term.take_if(|term| term.has_ended())
        {
            term.tell_others(self.config, self.node, now);
        }
        if self.giving_up {
            // A status from before the last request completed does not show that request's effect.
            let at = asked_at.unwrap_or(now);
            let seen = self.asked.is_seen_at(at) && self.cancellation.is_seen_at(at);
            self.cancel_promotion(now);
            // A restarting `repld` promotes itself, so the demotion has to follow the restart.
            return seen && !reserved && self.demote(&standing, told_to_end, now);
        }
        self.replace_if_ordered(&standing, now);
        match standing {
            Standing::Primary { .. } if self.has_lease(now) => self.start(now),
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

    /// Reports the state of the service to `repld`.
    fn report(&mut self, status: Option<&Status>, now: Moment) {
        let served = status.filter(|status| status.primary.is_some() && !self.giving_up);
        let epoch = served.filter(|_| self.is_term_stable()).map(|s| s.epoch);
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
        self.service.add_to(&mut report);
        self.add_placement(&mut report, status, now);
        self.reporter.offer(report);
    }

    /// Follows a change of the lease length by `replctl adjust`.
    ///
    /// A lease that was granted before the change stays valid until its end, because every node
    /// remembers the longest lease it has received. `repld` restarts its own count, and may briefly
    /// report no lease.
    fn heed_length(&mut self, status: &Status) {
        let next = Duration::from_millis(status.limits.lease_ms.into());
        if next != self.next_lease {
            self.next_lease = next;
            self.given_until = self.lease_until;
        }
        let left = Duration::from_millis(status.lease_left_ms.unwrap_or(0));
        // A longer length applies only once such a lease is granted. Otherwise the remainder of the
        // old, short lease would look like a missed renewal.
        if next < self.lease || left > self.lease {
            self.lease = next;
        }
    }

    /// Updates the lease and the role timestamps from the latest standing.
    fn note(&mut self, standing: &Standing, now: Moment) {
        match standing {
            Standing::Primary { lease_until } => {
                self.lease_until = self.given_until.max(Some(*lease_until));
                self.primary_since = self.primary_since.or(Some(now));
            }
            // Without a status, the last known lease keeps its end time.
            Standing::Silent => self.primary_since = None,
            // This node is not Primary, so another node may already be.
            _ => (self.lease_until, self.given_until, self.primary_since) = (None, None, None),
        }
        if !matches!(standing, Standing::Fit { .. }) {
            self.fit_since = None;
        }
    }

    /// Whether this node is Primary with enough of its lease left to keep the service running.
    fn has_lease(&self, now: Moment) -> bool {
        let enough = |until: Moment| now < until.before(self.lease / STOP_SHARE);
        self.primary_since.is_some() && self.lease_until.is_some_and(enough)
    }

    /// Whether enough of a reservation is left to keep the service running.
    fn is_reserved(&self, now: Moment) -> bool {
        let until = self.reservation.until();
        until.is_some_and(|until| now < until.before(self.lease / STOP_SHARE))
    }

    /// Returns the time at which the service must be killed so that it cannot overlap with the
    /// service on another node.
    fn end_of_service(&self, now: Moment) -> Moment {
        self.end_of_lease(now).after(self.failover.start_delay)
    }

    /// Returns a time shortly before another node can be promoted.
    fn end_of_lease(&self, now: Moment) -> Moment {
        let until = self.lease_until.max(self.reservation.until());
        until.map_or(now, |until| until.before(self.lease / KILL_SHARE))
    }

    fn start(&mut self, now: Moment) {
        let since = self.primary_since.unwrap_or(now);
        if self.service.is_wanted()
            || !self.service.is_stopped()
            || now < self.not_before
            || !self.placement.allows_start(now)
            || now < since.after(self.failover.start_delay)
        {
            return;
        }
        if self.leftovers.hangs(now) {
            let why = "the devices and mounts of its last run cannot be removed; see dmesg";
            self.placement.permission.on_start();
            return self.fail(
                why,
                &format!("the service cannot be started, because {why}"),
                now,
            );
        }
        if !self.leftovers.permit_start() {
            return;
        }
        say("this node is Primary: starting the service");
        self.devices.spare();
        self.placement.permission.on_start();
        if let Err(why) = self.service.start() {
            say(&why);
            self.fail(&why, "the service cannot be started", now);
        }
    }

    fn stop(&mut self, now: Moment, holds: bool) {
        let kill_at = if holds {
            now.after(self.failover.stop_timeout)
        } else {
            say(if self.reservation.is_known() {
                "the restart's reservation is ending, or a fence overrides it: stopping the service"
            } else {
                "the lease was not renewed, or this node is no longer Primary: stopping the service"
            });
            self.end_of_service(now)
        };
        self.service.stop(kill_at);
    }

    /// Begins to stop the service and demote this node, and gives other nodes priority for
    /// [`REST`].
    fn give_up(&mut self, why: &str, now: Moment) {
        say(&format!(
            "{why}: demoting this node, and leaving the service to other nodes for {} s",
            REST.as_secs()
        ));
        self.giving_up = true;
        self.not_before = now.after(REST);
    }

    /// Demotes the node once the service has stopped. Returns `true` if that completes a requested
    /// shutdown.
    fn demote(&mut self, standing: &Standing, told_to_end: bool, now: Moment) -> bool {
        if !self.service.is_stopped() || self.leftovers.is_flushing(now) {
            return false;
        }
        if matches!(standing, Standing::Primary { .. }) {
            if now >= self.demote_at {
                self.demote_at = now.after(RETRY);
                // Use force, so that clients that the service left attached cannot block the
                // demotion.
                self.asked
                    .ask(self.node, Request::Demote { force: true }, &self.news);
            }
            return false;
        }
        self.giving_up = false;
        told_to_end
    }

    /// Ends a promotion that is still being tried, because its timeout is too long to wait for.
    fn cancel_promotion(&mut self, now: Moment) {
        let is_due = now >= self.retry_at && !self.cancellation.is_open();
        if self.asked.is_promoting() && self.service.is_stopped() && is_due {
            self.retry_at = now.after(RETRY);
            let request = Request::Demote { force: true };
            self.cancellation.ask(self.node, request, &self.news);
        }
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
        let lease_ms = u64::try_from(self.next_lease.as_millis()).unwrap_or(0);
        let request = Request::Promote {
            timeout_ms: PROMOTE_TIMEOUT_MS + PROMOTE_LEASES * lease_ms,
            force: false,
        };
        self.retry_at = now.after(RETRY);
        self.placement.permission.on_promotion();
        self.not_before = now;
        self.asked.ask(self.node, request, &self.news);
    }
}

fn say(text: &str) {
    eprintln!("replctl: {text}");
}

#[cfg(test)]
mod tests;
