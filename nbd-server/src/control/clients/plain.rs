//! Plain clients: recognises them, tells them if their volume has another writer, and names the
//! writers in the status. The data thread makes every decision (W5).

use std::os::fd::AsFd;
use std::time::Duration;

use data_path::channel::{ClientId, Program, Snapshot, Source, Stream, ToData};
use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::{PeerCredentials, PeerPidfd};
use nix::sys::stat::fstat;
use repl_cluster::admin::WriterStatus;
use repl_cluster::host::{clock, nbd_client};
use repl_nbd::Headers;
use repl_nbd::exports::ExportQuery;
use replicator::types::{Time, VolumeId};
use sha2::{Digest, Sha256};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::{Clients, program};
use crate::control::runtime::Socket;

/// How long the search for its program, or the data thread, may delay a client.
const LOOK_LIMIT: Duration = Duration::from_secs(2);

/// How long the status names a read-only client after it has disconnected.
const BARRED_SHOWN_NS: u64 = 600_000_000_000;

/// This many connections in a row get the flag READ_ONLY, if each follows within [`STREAK_GAP_NS`].
const STREAK_MAX: u32 = 32;
const STREAK_GAP_NS: u64 = 1_000_000_000;

/// The recent connections to a volume that were told of another writer.
///
/// If a QEMU that needs to write finds the flag on a reconnect, it connects again at once, for ever.
/// It would flood the log, and repeat its old write as soon as the writer has left. Without the flag,
/// it sends that write now, and is refused for good.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Streak {
    connections: u32,
    last_at: Time,
}

impl Streak {
    /// Counts a connection, and returns whether it gets the flag.
    fn tells(&mut self, now: Time) -> bool {
        if now.since(self.last_at) >= STREAK_GAP_NS {
            self.connections = 0;
        }
        (self.connections, self.last_at) = (self.connections.saturating_add(1), now);
        self.connections <= STREAK_MAX
    }
}

/// A plain client that has named a volume with one writer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Plain {
    pub(super) volume: VolumeId,
    pub(super) client: ClientId,
    /// Whether the client is told that the volume is read-only, because it has another writer.
    pub(super) is_barred: bool,
}

fn source_of(socket: &Socket, headers: Headers) -> std::io::Result<Source> {
    let stream = socket.stream().ok_or(std::io::ErrorKind::NotConnected)?;
    Ok(match stream {
        Stream::Unix(stream) => {
            let peer = getsockopt(stream, PeerCredentials)?;
            match peer.pid() {
                0 => Source::Hidden {
                    uid: peer.uid(),
                    pidfd_inode: getsockopt(stream, PeerPidfd)
                        .and_then(|pidfd| fstat(pidfd.as_fd()))
                        .ok()
                        .map(|stat| stat.st_ino),
                },
                pid => Source::Process { pid },
            }
        }
        Stream::Tcp(stream) => Source::Tcp {
            address: stream.peer_addr()?.ip().to_canonical(),
            certificate: socket
                .presented()
                .and_then(|presented| Some(Sha256::digest(presented.chain.first()?).into())),
            headers,
        },
    })
}

impl Clients {
    /// Judges the query of a plain client. `earlier` is the result for the connection's last query.
    /// Returns `None` if W5 does not apply to the export.
    pub(super) async fn judge_plain(
        &self,
        socket: &Socket,
        query: &ExportQuery,
        earlier: Option<Plain>,
    ) -> std::io::Result<Option<Plain>> {
        let volumes = self.cx.volumes().unwrap_or_default();
        let is_only = query.export.is_empty() && volumes.iter().count() == 1;
        let mut named = volumes.iter();
        let named = named.find(|(_, v)| is_only || v.name.as_str() == query.export);
        let has_one_writer = |name: &str| {
            let config = self.cx.config();
            !config.is_read_only(name) && !config.is_multi_writer(name)
        };
        let Some((volume, _)) = named.filter(|(_, v)| has_one_writer(&v.name)) else {
            return Ok(None);
        };
        let source = source_of(socket, query.headers)?;
        let program = match earlier {
            _ if socket.is_encrypted() => None,
            Some(earlier) => earlier.client.program,
            None => self.program_of(socket, source).await,
        };
        let client = ClientId { source, program };
        let is_barred = match self.writer_of(&self.cx.snapshot(), volume) {
            Some(writer) if self.is_barred(volume, client).await => {
                let streak = &mut self.streaks.borrow_mut()[usize::from(volume.0)];
                let tells = !query.opens || streak.tells(clock::now());
                if tells && query.opens {
                    let name = volumes.get(volume).map_or("", |v| v.name.as_str());
                    tracing::info!(
                        "{writer} is the writer of volume {name}, so {client} is read-only"
                    );
                }
                tells
            }
            _ => false,
        };
        Ok(Some(Plain {
            volume,
            client,
            is_barred,
        }))
    }

    /// Examines a client on this host. That is not done with TLS, for which `nbd-client` starts an
    /// unrelated process for each connection.
    async fn program_of(&self, socket: &Socket, source: Source) -> Option<Program> {
        let find_pid: Box<dyn FnOnce() -> Option<i32> + Send> = match source {
            Source::Process { pid } => Box::new(move || Some(pid)),
            Source::Tcp { address, .. }
                if address.is_loopback() || Some(address) == socket.reached_at() =>
            {
                let tcp = socket.tcp()?;
                let (client, server) = (tcp.peer_addr().ok()?, tcp.local_addr().ok()?);
                Box::new(move || nbd_client::tcp_owner(client, server, &nbd_client::processes()))
            }
            Source::Tcp { .. } | Source::Hidden { .. } => return None,
        };
        let search = self.cx.worker.run(|| program::of(find_pid()?));
        timeout(LOOK_LIMIT, search).await.ok()?.ok()?
    }

    /// Asks the data thread, because the snapshot may show a writer that has just disconnected. A
    /// wrong "no" is harmless: the first write is judged again.
    async fn is_barred(&self, volume: VolumeId, client: ClientId) -> bool {
        let (answer, is_barred) = oneshot::channel();
        self.cx.data.send(ToData::IsBarred {
            volume,
            client,
            answer,
        });
        matches!(timeout(LOOK_LIMIT, is_barred).await, Ok(Ok(true)))
    }

    /// Describes the volume's writer, if it has one.
    pub(super) fn writer_of(&self, snapshot: &Snapshot, volume: VolumeId) -> Option<String> {
        let slot = usize::from(volume.0);
        let Some(lease) = snapshot.write_leases[slot].filter(|lease| lease.is_connected) else {
            return Some(snapshot.plain_clients[slot].writer?.to_string());
        };
        let owner = lease
            .owner
            .map_or_else(|| "a removed node".to_owned(), |node| self.cx.name_of(node));
        let user = if lease.is_rewinding {
            "rewind"
        } else {
            "device"
        };
        Some(format!("the {user} with the write lease on {owner}"))
    }

    /// Returns the writers for the status, sorted by volume.
    pub(crate) fn writer_statuses(&self, snapshot: &Snapshot) -> Vec<WriterStatus> {
        let config = self.cx.config();
        let volumes = snapshot.volumes.iter();
        let volumes = volumes.filter(|(_, volume)| !config.is_multi_writer(&volume.name));
        let mut writers = Vec::from_iter(volumes.filter_map(|(id, volume)| {
            let barred = snapshot.plain_clients[usize::from(id.0)].barred;
            let recent = barred.filter(|(_, left_at)| {
                left_at.is_none_or(|at| clock::now() < at.after(BARRED_SHOWN_NS))
            });
            Some(WriterStatus {
                volume: volume.name.to_string(),
                writer: self.writer_of(snapshot, id)?,
                read_only_client: recent.map(|(client, _)| client.to_string()),
            })
        }));
        writers.sort_by(|a, b| a.volume.cmp(&b.volume));
        writers
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_client_that_reconnects_without_a_pause_loses_the_flag() {
        let (mut streak, mut now) = (Streak::default(), Time(0));
        let mut told = |count, gap_ns| {
            let tells = |_: &u32| {
                now = now.after(gap_ns);
                streak.tells(now)
            };
            (0..count).filter(tells).count()
        };
        assert_eq!(told(100, STREAK_GAP_NS - 1), STREAK_MAX as usize);
        assert_eq!(told(100, STREAK_GAP_NS), 100);
    }
}
