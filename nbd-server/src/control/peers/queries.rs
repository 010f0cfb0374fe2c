//! Queries to peers: short connections that compare configs, or find out why a peer does not dial.

use replicator::wire::numbers::NodeList;

use super::connect::{attempt, deadline};
use super::pace::BACKOFF_MAX;
use super::*;

/// How long a peer that should dial this node may be absent before it is queried.
const ASK_AFTER: Duration = Duration::from_secs(3);
/// The longest pause between such queries. The peer may log each one.
const ASK_PAUSE_MAX: Duration = Duration::from_secs(300);
/// How often to query a peer whose config differs.
const COMPARE_PAUSE: Duration = Duration::from_secs(10);

/// Exchanges config digests and node lists with connected peers. All peers are queried after a
/// reload. Those with a different config, or in clear text, are also queried periodically.
pub(super) async fn compare(peers: Rc<Peers>) {
    loop {
        let adjusted = tokio::select! {
            () = peers.adjusted.notified() => true,
            () = tokio::time::sleep(COMPARE_PAUSE) => false,
        };
        let config = peers.cx.config();
        for peer in config.peers_of(peers.cx.me) {
            let link = &peers.links[peer];
            let due = adjusted || link.differs_from(peers.cx.digest()) || peers.could_encrypt(peer);
            let due = due && link.up.get();
            if due && let Err(error) = query(&peers, peer, Query::Config, config.node_list()).await
            {
                let name = peers.name_at(peer);
                tracing::debug!("cannot compare the config with {name}: {error}");
            }
        }
    }
}

/// Sends a query to a peer. Fails with the reason why a real connection would be refused.
async fn query(peers: &Peers, peer: usize, query: Query, nodes: NodeList) -> Result<(), PeerError> {
    let config = peers.cx.config();
    let (me, node) = (&config.nodes[peers.cx.me], &config.nodes[peer]);
    let route = peers.find_route(peer).await?;
    let (answer, encrypted) = deadline(peers, async {
        let socket = peers.connect(node, route, BACKOFF_MAX).await?;
        let hello = query.mark(Hello {
            nodes,
            ..peers.hello(&me.name, &node.name)
        });
        let answer = peers.greet(&socket, node, hello).await?;
        Ok((answer, socket.is_encrypted()))
    })
    .await?;
    if encrypted && peers.could_encrypt(peer) {
        // The peer now has the secret, so replace the clear connection with an encrypted one.
        attempt(peers, peer, route, BACKOFF_MAX).await?;
    }
    let refusal = query.obstacle(&answer);
    let expected = peers.expected(&node.name, &me.name);
    let answer = Hello {
        refusal: None,
        to: expected.to,
        ..answer
    };
    answer.check(&expected)?;
    peers.update_from_hello(peer, &answer);
    match refusal {
        Some(text) => Err(HelloError::Refused(text.to_string()).into()),
        None => Ok(()),
    }
}

/// Finds out why a peer whose name sorts earlier does not dial this node.
pub(super) async fn diagnose_absence(peers: Rc<Peers>, peer: usize) {
    let link = &peers.links[peer];
    let mut pause = ASK_AFTER;
    loop {
        while link.up.get() || !link.wanted.get() || peers.cx.is_stopping() {
            link.changed.notified().await;
            pause = ASK_AFTER;
        }
        tokio::select! {
            () = link.changed.notified() => continue,
            () = tokio::time::sleep(pause) => {}
        }
        // A new connection does not wake this task, so check again. On a failed node the reason is
        // already known.
        if link.up.get() || !link.wanted.get() || peers.refuse_if_failed().is_err() {
            continue;
        }
        // Without a node list, the peer reports any difference between the configs.
        let answer = query(&peers, peer, Query::Absence, NodeList::default()).await;
        if answer.is_ok() {
            // A peer that has just started answers queries before it dials.
            tokio::time::sleep(2 * BACKOFF_MAX).await;
        }
        if link.up.get() || !link.wanted.get() {
            continue;
        }
        let config = peers.cx.config();
        let (address, own) = (
            config.nodes[peer].endpoint(),
            config.nodes[peers.cx.me].endpoint(),
        );
        match answer {
            Ok(()) => {
                let text = format!(
                    "{address}: the peer answers, but cannot reach this node at {own}; check the network and the firewalls"
                );
                peers.set_reason(peer, Some(text));
            }
            Err(error) => peers.set_failure(peer, &error, ""),
        }
        pause = ASK_PAUSE_MAX.min(2 * pause);
    }
}
