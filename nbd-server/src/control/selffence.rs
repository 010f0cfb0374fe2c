//! Self-fencing, which the config can enable. Some time after a Primary's lease has expired, it
//! disconnects its clients, and it stops feeding the watchdog, which then resets the host.
//!
//! The data is safe without this, because no request is answered without a lease. It is for other
//! programs on the host, which may hang on the device or keep an IP address that the next Primary
//! needs.

use std::cell::RefCell;
use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::rc::Rc;
use std::time::{Duration, Instant};

use data_path::channel::Snapshot;
use repl_cluster::config;
use repl_cluster::host::clock::now as boottime;
use replicator::types::Time;
use replicator::view::Role;

use crate::control::common::Context;

/// How often to check a node that cannot serve.
const TICK: Duration = Duration::from_millis(100);
/// How often a watchdog is fed.
pub(super) const FEED: Duration = Duration::from_secs(1);
/// A data thread that has published no snapshot for this long counts as hung.
const HANGS_AFTER: Duration = Duration::from_secs(5);
/// Writing this before closing the device disarms the watchdog.
const MAGIC_CLOSE: &[u8] = b"V";

/// An open watchdog device. It resets the host unless it is fed.
#[derive(Debug)]
pub(super) struct Watchdog {
    device: File,
    after: Duration,
    fed_at: Option<Instant>,
    starving: bool,
}

impl Watchdog {
    pub(super) fn open(config: &config::Watchdog) -> std::io::Result<Self> {
        let mut options = OpenOptions::new();
        options.append(true).custom_flags(nix::libc::O_NONBLOCK);
        Ok(Self {
            device: options.open(&config.device)?,
            after: config.after,
            fed_at: None,
            starving: false,
        })
    }

    /// Feeds the watchdog if that is due, unless the node has been unable to serve for too long.
    fn feed_if_due(&mut self, unhealthy_for: Option<Duration>) {
        let starving = unhealthy_for.is_some_and(|unhealthy| unhealthy >= self.after);
        if starving != self.starving {
            self.starving = starving;
            if starving {
                tracing::error!(
                    "this node has been unable to serve for {} ms: the watchdog is no longer fed, and will reset this host",
                    self.after.as_millis()
                );
            } else {
                tracing::warn!("this node has recovered: the watchdog is fed again");
            }
        }
        if starving || self.fed_at.is_some_and(|at| at.elapsed() < FEED) {
            return;
        }
        self.fed_at = Some(Instant::now());
        if let Err(error) = self.device.write_all(b".") {
            tracing::error!("cannot feed the watchdog: {error}");
        }
    }

    /// Closes the device without disarming it, for a restart. The next program opens it again.
    pub(super) fn leave_armed(mut self) {
        if !self.starving {
            self.fed_at = None;
            self.feed_if_due(None);
        }
    }

    /// Disarms and closes the watchdog. If feeding has stopped, leaves it armed.
    pub(super) fn close(mut self) {
        if self.starving {
            tracing::error!("the watchdog stays armed, and will reset this host");
            return;
        }
        if let Err(error) = self.device.write_all(MAGIC_CLOSE) {
            tracing::error!("cannot disarm the watchdog: {error}");
        }
    }
}

/// Returns whether this node is a Primary with an expired lease. This works even if the data thread
/// hangs.
fn has_lease_expired(snapshot: &Snapshot, now: Time) -> bool {
    snapshot.view.role == Role::Primary && now >= snapshot.view.lease_until
}

fn is_hung(snapshot: &Snapshot, now: Time) -> bool {
    let nanos = now.0.saturating_sub(snapshot.at.0);
    snapshot.at.0 != 0 && Duration::from_nanos(nanos) >= HANGS_AFTER
}

/// What self-fencing demands for the NBD clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    /// Whether new clients are refused.
    Refuse(bool),
    /// The attached clients are disconnected.
    Disconnect,
}

/// The state of self-fencing.
#[derive(Debug)]
pub(super) struct SelfFence {
    cx: Rc<Context>,
    watchdog: RefCell<Option<Watchdog>>,
}

impl SelfFence {
    pub(super) fn new(cx: &Rc<Context>, watchdog: Option<Watchdog>) -> Self {
        Self {
            cx: Rc::clone(cx),
            watchdog: RefCell::new(watchdog),
        }
    }

    /// Gives up the watchdog, when the daemon ends.
    pub(super) fn take_watchdog(&self) -> Option<Watchdog> {
        self.watchdog.take()
    }

    /// Watches the lease and the data thread, and applies the configured self-fencing.
    pub(super) async fn run(self: Rc<Self>, order: impl Fn(Order)) {
        let mut changed = self.cx.changes.subscribe();
        let (mut over_since, mut unhealthy_since) = (None, None);
        let (mut dropped_at, mut is_refusing) = (Time(0), false);
        loop {
            let after_ms = self.cx.config().policy.disconnect_clients_after_ms;
            let after = (after_ms > 0).then(|| Duration::from_millis(after_ms.into()));
            if after.is_none() && self.watchdog.borrow().is_none() {
                // Self-fencing is off, but a reload can enable it.
                (over_since, is_refusing) = (None, false);
                order(Order::Refuse(false));
                let _ = changed.changed().await;
                continue;
            }
            let (snapshot, now) = (self.cx.snapshot(), boottime());
            let over = has_lease_expired(&snapshot, now);
            let since =
                |since: Option<Instant>, is: bool| is.then(|| since.unwrap_or_else(Instant::now));
            over_since = since(over_since, over);
            unhealthy_since = since(unhealthy_since, over || is_hung(&snapshot, now));
            if let Some(watchdog) = &mut *self.watchdog.borrow_mut() {
                watchdog.feed_if_due(unhealthy_since.map(|since| since.elapsed()));
            }
            let late =
                over_since.filter(|since| after.is_some_and(|after| since.elapsed() >= after));
            order(Order::Refuse(late.is_some()));
            if !std::mem::replace(&mut is_refusing, late.is_some()) && is_refusing {
                tracing::warn!(
                    "no majority for {after_ms} ms: clients are disconnected, and refused until the quorum returns"
                );
            }
            let clients: u32 = snapshot.nbd_clients.iter().sum();
            // Send at most one command for each snapshot, so that they do not pile up if the data
            // thread hangs.
            if late.is_some() && clients > 0 && snapshot.at > dropped_at {
                dropped_at = now;
                order(Order::Disconnect);
            }
            let fed_at = self
                .watchdog
                .borrow()
                .as_ref()
                .and_then(|watchdog| watchdog.fed_at);
            let feed_in = FEED.saturating_sub(fed_at.map(|at| at.elapsed()).unwrap_or_default());
            let pause = match snapshot.view.role {
                _ if unhealthy_since.is_some() => TICK,
                Role::Primary => {
                    feed_in.min(Duration::from_nanos(snapshot.view.lease_until.since(now)))
                }
                _ => feed_in,
            };
            let _ = tokio::time::timeout(pause, changed.changed()).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::testing::Bench;

    #[test]
    fn clients_are_refused_and_disconnected_only_while_the_lease_is_over() {
        let bench = Bench::new(2);
        let mut config = repl_cluster::config::Config::clone(&bench.cx.config());
        config.policy.disconnect_clients_after_ms = 1;
        bench.cx.set_config(config.into());
        bench
            .publish(|snapshot| (snapshot.view.role, snapshot.nbd_clients[0]) = (Role::Primary, 1));
        let (sender, mut orders) = tokio::sync::mpsc::unbounded_channel();
        let fence = Rc::new(SelfFence::new(&bench.cx, None));
        bench.run(async {
            crate::control::runtime::spawn(fence.run(move |order| sender.send(order).unwrap()));
            while orders.recv().await != Some(Order::Refuse(true)) {}
            assert_eq!(orders.recv().await, Some(Order::Disconnect));
            bench.publish(|snapshot| snapshot.view.lease_until = Time(u64::MAX));
            while orders.recv().await != Some(Order::Refuse(false)) {}
        });
    }

    #[test]
    fn a_lease_that_expired_before_self_fencing_was_switched_off_does_not_count_later() {
        use crate::control::testing::until;

        const AFTER_MS: u32 = 1000;
        let bench = Bench::new(2);
        let set = |ms| bench.configure(|config| config.policy.disconnect_clients_after_ms = ms);
        bench.publish(|snapshot| snapshot.view.role = Role::Primary);
        let last = Rc::new(std::cell::Cell::new(None));
        bench.run(async {
            set(1);
            let (fence, noted) = (Rc::new(SelfFence::new(&bench.cx, None)), Rc::clone(&last));
            crate::control::runtime::spawn(fence.run(move |order| noted.set(Some(order))));
            until(|| last.get() == Some(Order::Refuse(true))).await;
            set(0);
            until(|| last.get() == Some(Order::Refuse(false))).await;

            // Nothing watches the lease now, so it may have been renewed until a moment ago.
            tokio::time::sleep(Duration::from_millis(AFTER_MS.into())).await;
            last.set(None);
            set(AFTER_MS);
            until(|| last.get().is_some()).await;
            assert_eq!(last.get(), Some(Order::Refuse(false)));
        });
    }

    #[test]
    fn the_watchdog_is_disarmed_only_if_the_node_is_well_at_the_end() {
        let site = crate::fixtures::Site::new("a");
        let config = config::Watchdog {
            device: site.path("watchdog"),
            after: FEED,
        };
        let written = |unhealthy_for: &[Option<Duration>], end: fn(Watchdog)| {
            std::fs::write(&config.device, "").unwrap();
            let mut watchdog = Watchdog::open(&config).unwrap();
            unhealthy_for
                .iter()
                .for_each(|time| watchdog.feed_if_due(*time));
            end(watchdog);
            std::fs::read_to_string(&config.device).unwrap()
        };
        assert_eq!(written(&[Some(FEED - TICK)], Watchdog::close), ".V");
        assert_eq!(written(&[Some(FEED)], Watchdog::close), "");
        assert_eq!(written(&[Some(FEED), None], Watchdog::close), ".V");
        assert_eq!(written(&[None], Watchdog::leave_armed), "..");
        assert_eq!(written(&[Some(FEED)], Watchdog::leave_armed), "");
    }

    #[test]
    fn only_a_primary_loses_a_lease_and_only_a_started_data_thread_hangs() {
        let (mut snapshot, late) = (Snapshot::default(), Time(60_000_000_000));
        assert!(!has_lease_expired(&snapshot, late) && !is_hung(&snapshot, late));
        (snapshot.view.role, snapshot.view.lease_until, snapshot.at) =
            (Role::Primary, Time(9), Time(9));
        assert!(!has_lease_expired(&snapshot, Time(8)) && has_lease_expired(&snapshot, Time(9)));
        assert!(!is_hung(&snapshot, Time(10)) && is_hung(&snapshot, late));
    }
}
