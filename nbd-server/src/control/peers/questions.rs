//! What peers ask each other beside their connection: a hello that refuses is answered, and is no connection.

use super::*;

/// How long a peer that dials this node may be away before it is asked why.
const ASK_AFTER: Duration = Duration::from_secs(3);
/// The longest pause until it is asked again. It may log each question.
const ASK_PAUSE_MAX: Duration = Duration::from_secs(300);
/// How often peers with another config are asked whether it has changed.
const COMPARE_PAUSE: Duration = Duration::from_secs(10);
/// What the hello says.
const ASKS_WHY: &str = "it is only asked why there is no connection";

/// Asks peers what config they have by now, and tells them this node's: all when that has changed, and now and then those that have
/// another one.
pub(in crate::control) async fn compare(shared: Rc<Shared>) {
    loop {
        let adjusted = tokio::select! {
            () = shared.adjusted.notified() => true,
            () = tokio::time::sleep(COMPARE_PAUSE) => false,
        };
        let config = shared.config();
        for peer in config.peers_of(shared.me) {
            let link = &shared.links[peer];
            let due = adjusted || link.differs_from(&config) || shared.could_encrypt(peer);
            let due = due && link.up.get();
            if due
                && !link.has_no_numbers()
                && let Err(error) = ask(&shared, peer, ASKS_CONFIG, config.node_list()).await
            {
                let name = shared.name_at(peer);
                tracing::debug!("cannot compare the config with {name}: {error}");
            }
        }
    }
}

/// Asks a peer something with a hello that is no connection; it answers what would keep it from one, if anything does.
async fn ask(shared: &Shared, peer: usize, why: &str, nodes: NodeList) -> Result<(), PeerError> {
    let config = shared.config();
    let (me, node) = (&config.nodes[shared.me], &config.nodes[peer]);
    let (answer, encrypted) = deadline(async {
        let socket = Socket::new(runtime::connect(node.address, None).await?)?;
        let question = Hello {
            nodes,
            ..shared.hello(&me.name, &node.name).refuse(why)
        };
        let answer = shared.greet(&socket, &node.name, question).await?;
        Ok((answer, socket.is_encrypted()))
    })
    .await?;
    if encrypted && shared.could_encrypt(peer) {
        // The peer has got the secret since: a connection that is encrypted takes the place of this one.
        attempt(shared, peer).await?;
    }
    // It may say no more than that it was asked something.
    let refusal = answer.refusal.filter(|text| !text.contains(why));
    let expected = shared.expected(&node.name, &me.name);
    let answer = Hello {
        refusal: None,
        to: expected.to,
        ..answer
    };
    answer.check(&expected)?;
    shared.hear_again(peer, &answer);
    match refusal {
        Some(text) => Err(HelloError::Refused(text.to_string()).into()),
        None => Ok(()),
    }
}

/// Whether a peer answers a question that fills a packet, or one that is small; with the size of the packet.
async fn answers(shared: &Shared, peer: usize, is_large: bool) -> (bool, u32) {
    let config = shared.config();
    let (me, node) = (&config.nodes[shared.me], &config.nodes[peer]);
    let bytes = Cell::new(0);
    let answer = tokio::time::timeout(packets::TIMEOUT, async {
        let socket = Socket::new(runtime::connect(node.address, None).await?)?;
        let (packet, held) = socket.packet_bytes()?;
        bytes.set(packet);
        let question = shared.hello(&me.name, &node.name).refuse(ASKS_LARGE);
        let mut question = question.encode().to_vec();
        if is_large {
            question.resize(held.max(HELLO_BYTES), 0);
        }
        socket.write_all(question).await?;
        read_hello(&socket).await
    });
    (matches!(answer.await, Ok(Ok(_))), bytes.get())
}

/// Looks whether large packets arrive at a peer that there is a connection to. If they do not, that is replaced by one with small ones.
pub(super) async fn look_at_packets(shared: &Shared, peer: usize) {
    let config = shared.config();
    let (link, node) = (&shared.links[peer], &config.nodes[peer]);
    // Nothing is lost there, and packets have another size.
    if node.address.ip().is_loopback() {
        return;
    }
    let known = link.lost_packets.get().is_some();
    let (arrives, bytes) = answers(shared, peer, true).await;
    if arrives && known {
        tracing::info!("large packets arrive at {} again", node.name);
        link.lost_packets.set(None);
        shared.bump();
    }
    if arrives || known || !link.up.get() {
        return;
    }
    // That may have been by chance, or the peer answers nothing at all.
    if answers(shared, peer, true).await.0 || !answers(shared, peer, false).await.0 {
        return;
    }
    link.lost_packets.set(Some(bytes));
    tracing::warn!("{}", too_large(bytes, &node.name));
    shared.bump();
    if let Err(error) = attempt(shared, peer).await {
        tracing::warn!("no connection to {} with small packets: {error}", node.name);
    }
}

/// Finds out why a peer whose name comes earlier does not dial this node.
pub(super) async fn wonder(shared: Rc<Shared>, peer: usize) {
    let link = &shared.links[peer];
    let mut pause = ASK_AFTER;
    loop {
        while link.up.get() || !link.wanted.get() || shared.stopping.get() {
            link.moved.notified().await;
            pause = ASK_AFTER;
        }
        tokio::select! {
            () = link.moved.notified() => continue,
            () = tokio::time::sleep(pause) => {}
        }
        // A connection that came does not wake this task. On a node that has stepped aside nothing is to be found out.
        if link.up.get() || !link.wanted.get() || shared.refuse_if_failed().is_err() {
            continue;
        }
        // Without a list of nodes it is said where the configs differ.
        let answer = ask(&shared, peer, ASKS_WHY, NodeList::default()).await;
        if answer.is_ok() {
            // Who has just started answers first, and dials then.
            tokio::time::sleep(2 * BACKOFF_MAX).await;
        }
        if link.up.get() || !link.wanted.get() {
            continue;
        }
        let config = shared.config();
        let (address, own) = (config.nodes[peer].address, config.nodes[shared.me].address);
        let text = match answer {
            Ok(()) => format!(
                "{address}: the peer answers, but cannot reach this node at {own}; check the network and the firewalls"
            ),
            Err(error) => format!("{address}: {error}"),
        };
        shared.note(peer, Some(text));
        pause = ASK_PAUSE_MAX.min(2 * pause);
    }
}
