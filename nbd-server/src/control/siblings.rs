//! The state of the other Secondaries, as the Primary sees it.
//!
//! Secondaries exchange no data, so one cannot tell whether another is up to date. It therefore
//! watches the Primary's status, as `replctl status --all` does. The result is only displayed.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;

use crate::admin::client::{Client, ClientError};
use crate::admin::protocol::{Request, Response};
use crate::admin::remote::OLDER_PAUSE;
use crate::admin::{Connection, PeerStatus, Replication, Report, Role, Status};
use crate::config::Config;
use crate::control::common::Context;

/// The Primary sends its status every second. After this long the last one is discarded.
const SILENCE: Duration = Duration::from_secs(3);
/// The pauses between attempts. They grow, because the Primary may log each refusal.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// Watches the Primary.
#[derive(Debug)]
pub(super) struct Siblings {
    cx: Rc<Context>,
    /// The last status of the Primary that this node follows.
    primary_status: RefCell<Option<Box<Report>>>,
}

impl Siblings {
    pub(super) fn new(cx: &Rc<Context>) -> Self {
        Self {
            cx: Rc::clone(cx),
            primary_status: RefCell::default(),
        }
    }

    /// Adds what the Primary knows of the other nodes to this node's status.
    pub(super) fn complete(&self, own: &mut Status) {
        if let Some(primary) = &*self.primary_status.borrow() {
            complete(own, primary);
        }
    }

    /// Keeps the Primary's status current while this node follows a Primary.
    pub(super) async fn run(self: Rc<Self>) {
        let mut changed = self.cx.changes.subscribe();
        let mut pause = PAUSE_MIN;
        loop {
            changed.mark_unchanged();
            let Some(primary) = primary_to_watch(&self.cx) else {
                pause = PAUSE_MIN;
                let _ = changed.changed().await;
                continue;
            };
            let (sender, mut statuses) = mpsc::channel(1);
            let (config, me) = (self.cx.config(), self.cx.me);
            let work = move || {
                if let Err(error) = watch(&config, me, primary, &sender) {
                    let _ = sender.blocking_send(Err(error));
                }
            };
            // Without a thread the channel is closed, and this is tried again.
            let _ = std::thread::Builder::new()
                .name("siblings".into())
                .spawn(work);
            // The first status follows the handshake, which takes five round trips from a far
            // witness.
            let mut patience = SILENCE + 5 * self.cx.config().policy.round_trip_max();
            while let Ok(Some(answer)) = tokio::time::timeout(patience, statuses.recv()).await {
                patience = SILENCE;
                match answer {
                    Ok(status) if primary_to_watch(&self.cx) == Some(primary) => {
                        pause = PAUSE_MIN;
                        self.primary_status.replace(Some(status));
                        continue;
                    }
                    Err(ClientError::Older { .. }) => pause = OLDER_PAUSE,
                    _ => {}
                }
                break;
            }
            drop(statuses);
            self.primary_status.replace(None);
            let other_primary = changed.wait_for(|_| primary_to_watch(&self.cx) != Some(primary));
            let _ = tokio::time::timeout(pause, other_primary).await;
            pause = PAUSE_MAX.min(2 * pause);
        }
    }
}

/// The index of the Primary, if this node follows one and is connected to another Secondary.
fn primary_to_watch(cx: &Context) -> Option<usize> {
    let view = cx.snapshot().view;
    let connected = |role| {
        let mut peers = view.peers.iter();
        peers.find(|peer| peer.role == role && peer.connection == Connection::Connected)
    };
    let has_sibling = connected(Role::Secondary).or(connected(Role::Witness));
    let primary = has_sibling.and(connected(Role::Primary))?;
    (!cx.is_stopping()).then_some(usize::from(primary.node.0))
}

/// Forwards the Primary's statuses until the receiver is dropped. This blocks.
fn watch(
    config: &Arc<Config>,
    me: usize,
    primary: usize,
    statuses: &mpsc::Sender<Result<Box<Report>, ClientError>>,
) -> Result<(), ClientError> {
    let mut client = Client::connect_remote(config, &config.nodes[me], &config.nodes[primary])?;
    client.submit(&Request::Watch)?;
    while let Response::Status(status) = client.receive(Some(SILENCE))? {
        if statuses.blocking_send(Ok(status)).is_err() {
            break;
        }
    }
    Ok(())
}

/// Fills in the state of the other nodes that both this node and its Primary are connected to.
fn complete(own: &mut Status, primary: &Status) {
    let is_current = primary.role == Role::Primary && primary.epoch == own.epoch;
    if !is_current || own.primary.as_ref() != Some(&primary.node) {
        return;
    }
    let is_connected = |peer: &PeerStatus| peer.connection == Connection::Connected;
    for peer in own.peers.iter_mut().filter(|peer| is_connected(peer)) {
        let mut seen = primary.peers.iter();
        let Some(seen) = seen.find(|seen| seen.name == peer.name && is_connected(seen)) else {
            continue;
        };
        peer.replication = match seen.replication {
            // The resync does not come from this node.
            Replication::SyncSource => Replication::Behind,
            other => other,
        };
        peer.disk_state = seen.disk_state;
        peer.behind_bytes = seen.behind_bytes;
        peer.sync_percent = seen.sync_percent;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::DiskState;
    use crate::admin::tests::example;
    use crate::control::testing::{Bench, peer};

    type Change = fn(&mut Status, &mut Status);

    /// Returns how the Secondary `pbx-c` shows `pbx-b`, which the Primary is resyncing. `change` gets
    /// the statuses of `pbx-c` and of the Primary.
    fn shown(change: Change) -> (Replication, DiskState, Option<u64>) {
        let (mut own, mut primary) = (example(), example());
        (own.node, own.role) = ("pbx-c".into(), Role::Secondary);
        own.peers[0].replication = Replication::Off;
        let seen = &mut primary.peers[0];
        (seen.replication, seen.disk_state) = (Replication::SyncSource, DiskState::Outdated);
        seen.behind_bytes = Some(4096);
        change(&mut own, &mut primary);
        complete(&mut own, &primary);
        let peer = &own.peers[0];
        (peer.replication, peer.disk_state, peer.behind_bytes)
    }

    #[test]
    fn only_the_primary_of_this_node_s_term_speaks_for_a_connected_sibling() {
        assert_eq!(
            shown(|_, _| ()),
            (Replication::Behind, DiskState::Outdated, Some(4096))
        );
        let changes: [Change; 8] = [
            |_, primary| primary.role = Role::Secondary,
            |_, primary| primary.epoch -= 1,
            |_, primary| primary.epoch += 1,
            |_, primary| primary.node = "pbx-d".into(),
            |_, primary| primary.peers[0].name = "pbx-d".into(),
            |_, primary| primary.peers[0].connection = Connection::Connecting,
            |own, _| own.primary = None,
            |own, _| own.peers[0].connection = Connection::StandAlone,
        ];
        for (number, change) in changes.into_iter().enumerate() {
            assert_eq!(
                shown(change),
                (Replication::Off, DiskState::UpToDate, Some(0)),
                "{number}"
            );
        }
    }

    #[test]
    fn the_primary_is_watched_only_while_it_and_a_sibling_are_connected() {
        let bench = Bench::new(3);
        let watched = |sibling, lost: Option<usize>| {
            let mut peers = [peer(1, sibling), peer(2, Role::Primary)];
            if let Some(lost) = lost {
                peers[lost].connection = Connection::Connecting;
            }
            bench.publish(|snapshot| snapshot.view.peers = peers.into_iter().collect());
            primary_to_watch(&bench.cx)
        };
        for sibling in [Role::Secondary, Role::Witness] {
            let lost = [None, Some(0), Some(1)];
            assert_eq!(
                lost.map(|lost| watched(sibling, lost)),
                [Some(2), None, None]
            );
        }
        bench.cx.begin_stop();
        assert_eq!(watched(Role::Secondary, None), None);
    }

    #[test]
    fn the_primary_s_status_is_forgotten_once_it_cannot_be_asked() {
        let bench = Bench::new(3);
        let primary = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        bench.configure(|config| config.nodes[2].address = primary.local_addr().unwrap());
        let peers = [peer(1, Role::Secondary), peer(2, Role::Primary)];
        bench.publish(|snapshot| snapshot.view.peers = peers.into_iter().collect());
        std::thread::spawn(move || drop(primary.accept()));
        let siblings = Rc::new(Siblings::new(&bench.cx));
        siblings
            .primary_status
            .replace(Some(Box::new(example().into())));
        bench.run(async {
            crate::control::runtime::spawn(Rc::clone(&siblings).run());
            crate::control::testing::until(|| siblings.primary_status.borrow().is_none()).await;
        });
    }
}
