//! Carries frames between a node and the core of its cluster.

use std::io;
use std::rc::Rc;

use replicator::types::{ConnId, NodeId};
use replicator::wire::frame::{FRAME_BYTES_MAX, FRAME_HEADER_BYTES, Frame, FrameHeader, encode};
use replicator::wire::hello::Hello;
use replicator::wire::numbers::Numbers;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::sync::mpsc;

use super::cluster::Cluster;
use super::rival::TermCheck;
use super::stream::{Stream, send};

/// Reports the end of a connection to the core, even if its task is cancelled.
struct Connected<'a>(&'a Rc<Cluster>, ConnId);

impl Drop for Connected<'_> {
    fn drop(&mut self) {
        self.0.disconnected(self.1);
    }
}

/// Serves the connection until the node or the core ends it.
pub(super) async fn serve(
    cluster: &Rc<Cluster>,
    stream: &mut Stream,
    peer: NodeId,
    hello: &Hello,
    numbers: Numbers,
) {
    let (id, name) = (&cluster.id, hello.from);
    // A socket without a peer is closed already.
    let Ok(from) = stream.get_ref().get_ref().0.peer_addr() else {
        return;
    };
    let from = from.ip().to_canonical();
    tracing::info!("{id}: {name} has connected from {from}");
    cluster.sources.borrow_mut().insert(name.to_string(), from);
    let (conn, frames) = cluster.connect(peer, hello.level, numbers);
    let _connected = Connected(cluster, conn);
    let (reader, writer) = tokio::io::split(stream);
    let ended = tokio::select! {
        ended = receive_frames(cluster, (conn, peer), reader) => ended,
        ended = send_frames(frames, writer) => ended,
    };
    match ended {
        Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => {
            tracing::info!("{id}: the connection of {name} has ended: {error}");
        }
        _ => tracing::info!("{id}: the connection of {name} has ended"),
    }
}

async fn receive_frames(
    cluster: &Rc<Cluster>,
    (conn, peer): (ConnId, NodeId),
    mut reader: impl AsyncRead + Unpin,
) -> io::Result<()> {
    let mut terms = TermCheck::new(peer);
    loop {
        let mut header = [0; FRAME_HEADER_BYTES];
        reader.read_exact(&mut header).await?;
        let header = FrameHeader::decode(&header).map_err(io::Error::other)?;
        if header.batch_blocks > 0 {
            return Err(io::Error::other("it sent data to a witness"));
        }
        let mut body = vec![0; header.body_bytes];
        reader.read_exact(&mut body).await?;
        let frame = header.decode_body(&body).map_err(io::Error::other)?;
        terms.check(cluster, &frame).map_err(io::Error::other)?;
        cluster.receive(conn, frame);
        // A node that sends without a pause must not delay the other clusters.
        tokio::task::yield_now().await;
    }
}

async fn send_frames(
    mut frames: mpsc::Receiver<Frame>,
    mut writer: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    while let Some(frame) = frames.recv().await {
        let mut bytes = vec![0; FRAME_BYTES_MAX];
        let length = encode(&frame, 0, &mut bytes);
        send(&mut writer, &bytes[..length]).await?;
    }
    Ok(())
}
