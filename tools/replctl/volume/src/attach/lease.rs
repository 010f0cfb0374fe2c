//! Takes and releases the write lease of a device, and keeps it in the device's record.

use std::path::Path;
use std::time::{Duration, Instant};

use repl_base::Failure;
use repl_base::nodes::queries::{ask_each, other_hosts};
use repl_base::system::paths::absolute;
use repl_base::system::tree::cannot;
use repl_cluster::admin::ExitCode;
use repl_cluster::admin::client::Client;
use repl_cluster::admin::lease::{self, Lease, LeaseError};
use repl_cluster::config::{Config, Node};
use repl_cluster::nbd_client::Client as NbdClient;
use repl_cluster::node::pacemaker;

use super::attachment::{Attachment, Origin};
use super::holder::control;
use super::state::State;
use super::{AttachArgs, AttachRequest, nbd_device, server};

/// The least time that `repld` gets to commit a new lease, and the most that it gets for a release.
/// A lease that is not released ceases to bar other hosts a few seconds later.
pub(super) const COMMIT_TIMEOUT: Duration = Duration::from_secs(2);

/// A lost owner keeps other hosts out for this many times `lease_ms` (protocol W2).
const ABSENCE_LEASES: u64 = 3;

/// Whether a cluster manager decides where the node's volumes are mounted.
pub(super) fn is_managed(config: &Config, node: &Node) -> bool {
    config.failover.is_some() || pacemaker::manages(node)
}

impl Origin {
    pub(super) fn load(&self) -> Option<(Config, Node)> {
        let config = Config::load(&self.config).ok()?;
        let node = config.node(&self.node).ok()?.1.clone();
        Some((config, node))
    }
}

/// The options of `attach` that concern the lease, with those that the setup implies.
pub(super) struct Terms {
    take_over: bool,
    follows: Option<Origin>,
    /// The deadline if another host has the lease. The wait for a lost owner is added to the
    /// time-out, so that `promote && attach` works with any `lease_ms`.
    deadline_if_held: Instant,
}

impl Terms {
    /// `setup` is `None` for `attach --socket`, which reads no config.
    pub(super) fn new(args: &AttachArgs, setup: Option<(&Config, &Node)>) -> Self {
        // `auto-failover` runs the service only on the Primary, and has stopped it elsewhere.
        let is_failover =
            setup.is_some_and(|(config, _)| config.failover.is_some()) || control::is_supervised();
        let unmanaged = setup.filter(|(config, node)| !args.local && !is_managed(config, node));
        let waiting = setup.filter(|_| args.timeout > 0);
        let lease_ms = waiting.map_or(0, |(config, _)| u64::from(config.policy.lease_ms));
        let wait = Duration::from_millis(ABSENCE_LEASES * lease_ms);
        Self {
            deadline_if_held: Instant::now() + wait + Duration::from_secs(args.timeout),
            take_over: args.take_over || is_failover,
            follows: unmanaged.map(|(config, node)| Origin {
                config: absolute(&config.file),
                node: node.name.clone(),
            }),
        }
    }
}

impl Attachment {
    /// Returns the name of the volume, also if `attach` was given none.
    pub(super) fn volume(&self) -> &str {
        self.lease.export.split('@').next().unwrap_or_default()
    }

    /// Returns the identifier for the kernel. It names the history, the volume and the lease.
    pub(super) fn identifier(&self) -> Option<String> {
        let text = format!("{}{}", nbd_device::IDENTIFIER_PREFIX, self.lease.export);
        self.adopted.is_none().then_some(text)
    }

    /// Whether the device is still the one that has this lease.
    pub(super) fn is_behind(&self, device: &Path) -> bool {
        match &self.adopted {
            Some(setup) => setup.lasts(),
            None => nbd_device::identifier(device) == self.identifier(),
        }
    }

    /// Releases the lease. Does not wait long for a frozen or unreachable server.
    fn release(self) {
        let (done, is_done) = std::sync::mpsc::channel();
        let release = move || {
            self.ask_to_release();
            let _ = done.send(());
        };
        if std::thread::Builder::new().spawn(release).is_ok() {
            let _ = is_done.recv_timeout(COMMIT_TIMEOUT);
        }
    }

    /// Only the Primary can release the lease, and that may be another node by now.
    fn ask_to_release(&self) {
        let release = |client: Result<Client, _>| {
            client.is_ok_and(|mut c| {
                lease::release(&mut c, &self.lease.export, COMMIT_TIMEOUT).is_ok()
            })
        };
        if release(Client::connect(&server::admin_socket(&self.socket))) {
            return;
        }
        let Some((config, me)) = &self.follows.as_ref().and_then(Origin::load) else {
            return;
        };
        ask_each(other_hosts(config, me), |node| {
            release(Client::connect_remote(config, me, node))
        });
    }
}

/// Takes and records the volume's write lease. Returns `None` for a read-only device, and if the
/// server has no leases. Extends `deadline` if another host has the lease.
pub(super) fn take(
    state: &State,
    request: &AttachRequest<'_>,
    terms: &Terms,
    deadline: &mut Instant,
) -> Result<Option<Lease>, Failure> {
    if request.read_only {
        return Ok(None);
    }
    let timeout = deadline.saturating_duration_since(Instant::now());
    let (volume, timeout) = (request.volume, timeout.max(COMMIT_TIMEOUT));
    let admin = Client::connect(&server::admin_socket(request.socket)).map_err(LeaseError::Client);
    let taken = admin.and_then(|mut c| lease::take(&mut c, volume, terms.take_over, timeout));
    if matches!(&taken, Err(LeaseError::Refused(error)) if error.code == ExitCode::InUse) {
        *deadline = terms.deadline_if_held;
    }
    let lease = match taken {
        Ok(lease) => lease,
        Err(LeaseError::Unsupported) => return Ok(None),
        Err(error) if needs_no_lease(request, &error) => return Ok(None),
        Err(error) => {
            bail!("{volume} cannot be attached: {error}");
        }
    };
    let attachment = Attachment {
        lease,
        socket: absolute(request.socket),
        block_size: super::BLOCK_BYTES_DEFAULT,
        follows: terms.follows.clone(),
        adopted: None,
    };
    if let Err(failure) = record(state, &attachment) {
        attachment.release();
        return Err(failure);
    }
    Ok(Some(attachment.lease))
}

pub(super) fn record(state: &State, attachment: &Attachment) -> Result<(), Failure> {
    let text = serde_json::to_string(attachment).map_err(std::io::Error::from);
    text.and_then(|text| state.replace(&state.lease(), &text))
        .map_err(cannot("write", &state.lease()))
}

/// Tells the holder the block size, if the device has a lease.
pub(super) fn record_block_size(state: &State, block_size: u32) -> Result<(), Failure> {
    let changed = Attachment::of(state).filter(|known| known.block_size != block_size);
    changed.map_or(Ok(()), |known| {
        record(
            state,
            &Attachment {
                block_size,
                ..known
            },
        )
    })
}

/// Whether the volume is read-only, or `--socket` names a server that has no admin socket beside
/// it. The export's flag cannot tell the former, because it is also set beside another writer.
fn needs_no_lease(request: &AttachRequest<'_>, error: &LeaseError) -> bool {
    let is_alone = !server::admin_socket(request.socket).exists();
    let is_exempt = match error {
        LeaseError::Client(_) if is_alone => true,
        _ => server::is_read_only(request.socket, request.volume),
    };
    is_exempt && server::open(request).map(NbdClient::disconnect).is_ok()
}

/// Releases the lease of a device that can no longer write, so that another host need not wait.
pub(super) fn release(state: &State) {
    if let Some(attachment) = Attachment::of(state) {
        attachment.release();
        let _ = std::fs::remove_file(state.lease());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::attach::Method;
    use crate::attach::tests::{leased, request};
    use repl_testing::Site;

    fn args(timeout: u64, take_over: bool) -> AttachArgs {
        AttachArgs {
            volume: "db".to_owned(),
            device: "device".into(),
            client: Method::Auto,
            block_size: None,
            read_only: false,
            take_over,
            local: true,
            socket: None,
            timeout,
            check: false,
            at: None,
        }
    }

    #[test]
    fn a_lost_owner_adds_three_leases_to_a_time_out_that_is_not_zero() {
        let mut site = Site::new("a");
        site.config.policy.lease_ms = 100_000;
        let setup = Some((&site.config, site.node()));
        for (timeout, setup, seconds) in [(1, setup, 301), (0, setup, 0), (70, None, 70)] {
            let before = Instant::now();
            let terms = Terms::new(&args(timeout, false), setup);
            let began = terms.deadline_if_held - Duration::from_secs(seconds);
            assert!((before..=Instant::now()).contains(&began), "{timeout}");
        }
    }

    #[test]
    fn a_local_device_follows_nobody_and_takes_over_only_on_request() {
        let site = Site::new("a");
        for take_over in [false, true] {
            let terms = Terms::new(&args(1, take_over), Some((&site.config, site.node())));
            assert_eq!(
                (terms.take_over, terms.follows.is_some()),
                (take_over, false)
            );
        }
    }

    #[test]
    fn the_identifier_names_the_whole_lease_and_the_volume_is_its_start() {
        let attachment = leased(Path::new("nbd.sock"));
        assert_eq!(attachment.volume(), "db");
        assert_eq!(attachment.identifier().unwrap(), "replicator:db@history@3");
        assert!(!attachment.is_behind(Path::new("no-such-device")));
    }

    #[test]
    fn without_a_server_only_a_read_only_device_goes_on() {
        let dir = tempfile::tempdir().unwrap();
        let state = State::in_dir(&dir, "device");
        let (socket, now) = (dir.path().join("nbd.sock"), Instant::now());
        let (mut request, mut deadline) = (request("db", &socket), now);
        let terms = Terms::new(&args(9, false), None);
        assert!(take(&state, &request, &terms, &mut deadline).is_err());
        request.read_only = true;
        assert_eq!(take(&state, &request, &terms, &mut deadline).unwrap(), None);
        assert!(deadline == now && !state.lease().exists());
    }

    #[test]
    fn a_released_lease_leaves_the_record_even_without_a_server() {
        let dir = tempfile::tempdir().unwrap();
        let state = State::in_dir(&dir, "device");
        let text = serde_json::to_string(&leased(&dir.path().join("nbd.sock"))).unwrap();
        state.replace(&state.lease(), &text).unwrap();
        assert_eq!(Attachment::of(&state).unwrap().lease.number, 3);
        release(&state);
        assert!(!state.lease().exists());
    }
}
