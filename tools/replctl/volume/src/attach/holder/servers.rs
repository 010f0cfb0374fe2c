//! Runs the holder's requests. Each server has its own thread, so that a frozen or unreachable one
//! delays no other.

use std::collections::BTreeMap;
use std::io;
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex};
use std::thread::sleep;
use std::time::{Duration, Instant};

use repl_base::nodes::queries::report_within;
use repl_base::system::mutex::lock;
use repl_cluster::admin::client::Client;
use repl_cluster::admin::lease::{self, KnownRecord};
use repl_cluster::admin::{Role, Status};
use repl_cluster::config::{Config, Node, NodeRole};
use repl_cluster::nbd_client::ExportDetails;
use repl_cluster::nbd_client::claim::{self, OpenError};
use repl_cluster::tls::Channel;
use repl_cluster::tls::identity::Identity;

use super::keeper::{Job, Server, Sight};
use super::{Event, spawn};
use crate::attach::attachment::{Attachment, Origin};
use crate::attach::lease::is_managed;
use crate::attach::server::admin_socket;

/// How long a server may take for each step of a request.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The pause between two requests to resume the role.
const RESUME_PAUSE: Duration = Duration::from_millis(500);
/// The pause before the config and the certificates are read again.
const RELOAD_PAUSE: Duration = Duration::from_secs(5);

/// A connection on which the export is open.
pub(super) enum Transport {
    Local(UnixStream),
    Remote(TcpStream, Option<Box<Channel>>),
}

/// The result of [`Job::Open`].
pub(super) type Opened = Result<(Transport, ExportDetails), OpenError>;

/// The settings for connections to other hosts.
struct Network {
    config: Config,
    me: Node,
    identity: Option<Identity>,
    /// The nodes that the device may follow to.
    others: Vec<Node>,
}

impl Network {
    fn load(origin: &Origin) -> Option<Self> {
        let (config, me) = origin.load()?;
        let identity = Identity::load(&config, &me).ok()?;
        let serves = |node: &&Node| {
            node.name != me.name && node.role == NodeRole::Data && node.nbd_listen.is_some()
        };
        let mut others: Vec<_> = config.nodes.iter().filter(serves).cloned().collect();
        if is_managed(&config, &me) {
            others.clear();
        }
        Some(Self {
            config,
            me,
            identity,
            others,
        })
    }

    fn node(&self, name: &str) -> Option<&Node> {
        self.config.nodes.iter().find(|node| node.name == name)
    }
}

/// The settings that were last read successfully.
#[derive(Clone, Default)]
struct Latest(Arc<Mutex<Option<Arc<Network>>>>);

impl Latest {
    fn get(&self) -> Option<Arc<Network>> {
        let latest = lock(&self.0);
        latest.clone()
    }

    /// Keeps the settings current. The files may be on the disk whose failure the device is to
    /// survive, so no other thread reads them, and an error keeps the earlier settings.
    fn reload_forever(&self, origin: &Origin) {
        loop {
            if let Some(network) = Network::load(origin) {
                *lock(&self.0) = Some(Arc::new(network));
            }
            sleep(RELOAD_PAUSE);
        }
    }
}

/// The newest committed record that any server has reported for the lease (protocol W3).
#[derive(Clone)]
struct Known(Arc<Mutex<Option<KnownRecord>>>);

impl Known {
    fn get(&self) -> Option<KnownRecord> {
        *lock(&self.0)
    }

    fn raise(&self, record: Option<KnownRecord>) {
        let mut known = lock(&self.0);
        *known = record.max(*known);
    }
}

/// The thread of one server.
struct Worker {
    jobs: Sender<Job>,
    /// When the last job ended. `None` while one runs.
    idle_since: Option<Instant>,
}

/// All servers that the device may use.
pub(super) struct Servers {
    attachment: Attachment,
    network: Latest,
    known: Known,
    workers: BTreeMap<Server, Worker>,
    events: Sender<Event>,
}

impl Servers {
    pub(super) fn new(
        attachment: &Attachment,
        known: Option<KnownRecord>,
        events: Sender<Event>,
    ) -> io::Result<Self> {
        let network = Latest::default();
        if let Some(origin) = attachment.follows.clone() {
            let network = network.clone();
            spawn("config", move || network.reload_forever(&origin))?;
        }
        Ok(Self {
            attachment: attachment.clone(),
            network,
            known: Known(Arc::new(Mutex::new(known))),
            workers: BTreeMap::new(),
            events,
        })
    }

    pub(super) fn known_record(&self) -> Option<KnownRecord> {
        self.known.get()
    }

    /// Returns the servers that have had no job for `pause`. `current` is a candidate even if the
    /// config no longer names it.
    pub(super) fn due(&self, current: &Server, pause: Duration, now: Instant) -> Vec<Server> {
        let network = self.network.get();
        let others = network.iter().flat_map(|network| &network.others);
        let mut all: Vec<_> = others.map(|n| Server::Remote(n.name.clone())).collect();
        all.extend([Server::Local, current.clone()]);
        all.sort();
        all.dedup();
        let has_rested = |worker: &Worker| worker.idle_since.is_some_and(|at| now >= at + pause);
        all.retain(|server| self.workers.get(server).is_none_or(has_rested));
        all
    }

    /// Starts a job, which ends with an [`Event`]. If no thread can be started, the server stays
    /// due.
    pub(super) fn ask(&mut self, server: &Server, job: Job) {
        if !self.workers.contains_key(server)
            && let Ok(worker) = self.start_worker(server.clone())
        {
            self.workers.insert(server.clone(), worker);
        }
        if let Some(worker) = self.workers.get_mut(server)
            && worker.jobs.send(job).is_ok()
        {
            worker.idle_since = None;
        }
    }

    /// Records that a server's job has ended.
    pub(super) fn answered(&mut self, server: &Server, now: Instant) {
        if let Some(worker) = self.workers.get_mut(server) {
            worker.idle_since = Some(now);
        }
    }

    fn start_worker(&self, server: Server) -> io::Result<Worker> {
        let (jobs, queue) = channel();
        let events = self.events.clone();
        let mut scout = Scout {
            server,
            attachment: self.attachment.clone(),
            network: self.network.clone(),
            known: self.known.clone(),
            admin: None,
            resumes_at: Instant::now(),
        };
        spawn("server", move || {
            for job in queue {
                let server = scout.server.clone();
                let _ = events.send(match job {
                    Job::Status => Event::Seen(server, scout.look()),
                    Job::Open => Event::Opened(server, scout.open()),
                });
            }
        })?;
        Ok(Worker {
            jobs,
            idle_since: None,
        })
    }
}

/// Talks to one server.
struct Scout {
    server: Server,
    attachment: Attachment,
    network: Latest,
    known: Known,
    /// The connection for status requests. It is kept, because a new one costs a TLS handshake.
    admin: Option<Client>,
    /// The earliest time for the next request to resume.
    resumes_at: Instant,
}

impl Scout {
    fn look(&mut self) -> Option<Sight> {
        let kept = self.admin.take().and_then(ask_status);
        let (mut client, status) = kept.or_else(|| ask_status(self.connect()?))?;
        self.admin = client.omit_repeats(&status).is_ok().then_some(client);
        let volume = self.attachment.volume();
        let mut leases = status.write_leases.iter();
        let lease = leases.find(|l| l.volume == volume && l.number == self.attachment.lease.number);
        self.known.raise(lease.and_then(|lease| lease.known_record));
        let volume = status.volumes.iter().find(|v| v.name == volume);
        Some(Sight {
            serves: status.role == Role::Primary
                && status.quorum == Some(true)
                && status.lease_left_ms > Some(0),
            bytes: volume.map(|volume| volume.size),
            has_connection: lease.is_some_and(|lease| lease.connected == Some(true)),
        })
    }

    fn connect(&self) -> Option<Client> {
        let Server::Remote(name) = &self.server else {
            return Client::connect(&admin_socket(&self.attachment.socket)).ok();
        };
        let network = self.network.get()?;
        Client::connect_remote(&network.config, &network.me, network.node(name)?).ok()
    }

    fn open(&mut self) -> Opened {
        let export = &self.attachment.lease.export;
        let known = self.known.get();
        let export = known.map_or_else(|| export.clone(), |k| k.added_to(export));
        let opened = match self.open_export(&export) {
            Err(error) if !error.is_final() && self.resume() => self.open_export(&export),
            other => other,
        }?;
        // A record of this term must be known before the kernel writes in it.
        self.look();
        Ok(opened)
    }

    /// Asks this host's `repld` to become Primary again (protocol W10). Returns whether it has.
    fn resume(&mut self) -> bool {
        let is_due = self.server == Server::Local && Instant::now() >= self.resumes_at;
        let Some(mut client) = is_due.then(|| self.connect()).flatten() else {
            return false;
        };
        let result = lease::resume(&mut client, TIMEOUT);
        self.resumes_at = Instant::now() + RESUME_PAUSE;
        result.is_ok()
    }

    fn open_export(&self, export: &str) -> Opened {
        let Server::Remote(name) = &self.server else {
            let opened = claim::open_local(&self.attachment.socket, export, TIMEOUT)?;
            return Ok((Transport::Local(opened.stream), opened.details));
        };
        let unknown = || OpenError::NotNow(format!("the config has no node {name}"));
        let network = self.network.get().ok_or_else(unknown)?;
        let node = network.node(name).ok_or_else(unknown)?;
        let opened = claim::open_remote(node, network.identity.as_ref(), export, TIMEOUT)?;
        let (socket, tls) = opened.stream.into_parts();
        Ok((Transport::Remote(socket, tls.map(Box::new)), opened.details))
    }
}

/// Tests whether a new holder would reach the node `name`, with the config file as it is now.
/// Disturbs no connection.
pub(in crate::attach) fn try_remote(attachment: &Attachment, name: &str) -> Result<(), String> {
    let network = attachment.follows.as_ref().and_then(Network::load);
    let network = network.ok_or("its config file or its certificates cannot be loaded")?;
    let Some(node) = network.others.iter().find(|node| node.name == name) else {
        return Err(format!(
            "the config has no nbd_listen for {name}, or a cluster manager now keeps devices local"
        ));
    };
    Client::connect_remote(&network.config, &network.me, node).map_err(|e| e.to_string())?;
    let opened = claim::open_remote(
        node,
        network.identity.as_ref(),
        attachment.volume(),
        TIMEOUT,
    );
    opened
        .map(drop)
        .map_err(|error| format!("nbd_listen of {name}: {error}"))
}

fn ask_status(mut client: Client) -> Option<(Client, Status)> {
    report_within(&mut client, TIMEOUT).map(|report| (client, report))
}

#[cfg(test)]
mod tests {
    use super::*;
    #[test]
    fn the_known_record_only_rises() {
        let record = |epoch: u64, seq: u64| {
            serde_json::from_value::<KnownRecord>(serde_json::json!({"epoch": epoch, "seq": seq}))
                .ok()
        };
        let known = Known(Arc::default());
        for (reported, expected) in [
            (record(2, 5), record(2, 5)),
            (None, record(2, 5)),
            (record(1, 9), record(2, 5)),
            (record(3, 1), record(3, 1)),
        ] {
            known.raise(reported);
            assert!(known.get().is_some() && known.get() == expected);
        }
    }

    #[test]
    fn a_server_is_due_once_its_job_has_ended_and_it_has_rested() {
        let attachment = crate::attach::tests::leased("unused".as_ref());
        let mut servers = Servers::new(&attachment, None, channel().0).unwrap();
        let (now, pause) = (Instant::now(), Duration::from_secs(1));
        let remote = Server::Remote("pbx-b".to_owned());
        assert_eq!(servers.due(&remote, pause, now), [Server::Local, remote]);
        let (jobs, queue) = channel();
        servers.workers.insert(
            Server::Local,
            Worker {
                jobs,
                idle_since: Some(now),
            },
        );
        servers.ask(&Server::Local, Job::Open);
        assert_eq!(queue.try_recv(), Ok(Job::Open));
        assert_eq!(servers.due(&Server::Local, pause, now + pause * 9), []);
        servers.answered(&Server::Local, now);
        assert_eq!(servers.due(&Server::Local, pause, now + pause / 2), []);
        assert_eq!(
            servers.due(&Server::Local, pause, now + pause),
            [Server::Local]
        );
    }
}
