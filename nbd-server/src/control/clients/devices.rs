//! Records the device of a plain `nbd-client` on this host, so that its failure can be reported, and
//! starts `replicator-adopt@.service`, which gives it a holder.

use std::rc::Rc;
use std::time::Duration;

use data_path::channel::Stream;
use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::PeerCredentials;
use repl_cluster::host::nbd_client::{Client, Peer};
use repl_cluster::host::send_queues::SocketId;
use repl_cluster::node::attached::plain;
use repl_cluster::node::unit_files::unit_file;
use repl_nbd::ExportIndex;

use crate::control::common::Context;
use crate::control::runtime::{self, Socket};

/// How long the search for its process may delay a client.
const SEARCH_LIMIT: Duration = Duration::from_secs(2);

/// The pauses before each look for a client's device. It usually exists at the first look.
const PAUSES_MS: [u64; 10] = [10, 20, 50, 100, 200, 500, 1000, 2000, 2000, 4000];

/// Examines the client, and starts a task that records its device if it is an `nbd-client`. The
/// last reply of the negotiation must not have been sent.
pub(super) async fn follow(cx: &Rc<Context>, socket: &Socket, ExportIndex(index): ExportIndex) {
    let volume = cx
        .volumes()
        .and_then(|all| Some(all.slots().nth(index)?.name.to_string()));
    let Some((volume, (peer, own))) = volume.zip(ends_of(socket)) else {
        return;
    };
    let search = cx.worker.run(move || Client::find(peer));
    match tokio::time::timeout(SEARCH_LIMIT, search).await {
        Ok(Ok(Some(client))) => {
            let is_on_socket = matches!(peer, Peer::Unix { .. });
            runtime::spawn(record(Rc::clone(cx), client, volume, own, is_on_socket));
        }
        Ok(Ok(None)) => {}
        _ => tracing::warn!(
            "cannot examine a client of {volume}, so status will not report its device"
        ),
    }
}

fn ends_of(socket: &Socket) -> Option<(Peer, SocketId)> {
    Some(match socket.stream()? {
        Stream::Unix(stream) => {
            let pid = getsockopt(stream, PeerCredentials).ok()?.pid();
            (Peer::Unix { pid }, SocketId::of(stream)?)
        }
        Stream::Tcp(stream) => {
            let peer = Peer::Tcp {
                client: stream.peer_addr().ok()?,
                server: stream.local_addr().ok()?,
                is_encrypted: socket.is_encrypted(),
            };
            (peer, SocketId::of(stream)?)
        }
    })
}

async fn record(
    cx: Rc<Context>,
    client: Client,
    volume: String,
    socket: SocketId,
    is_on_socket: bool,
) {
    for pause_ms in PAUSES_MS {
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        let (node, client, volume) = (cx.node(), client.clone(), volume.clone());
        let flag = unit_file(&cx.config().file, "client-connected");
        let look = move || {
            let setup = client.device()?;
            let suits_holder = is_on_socket && client.suits_holder(&setup);
            let ends = (socket, suits_holder);
            let written = plain::write("/".as_ref(), &node, &client, setup, volume, ends);
            // The directory may be missing on a host without the units.
            let _ = flag.filter(|_| suits_holder).map(std::fs::File::create);
            Some(written)
        };
        match cx.worker.run(look).await {
            Ok(None) => {}
            Ok(Some(Ok(()))) => return,
            Ok(Some(Err(error))) | Err(error) => {
                return tracing::warn!(
                    "cannot record a device of nbd-client, so status will not report it: {error}"
                );
            }
        }
    }
}
