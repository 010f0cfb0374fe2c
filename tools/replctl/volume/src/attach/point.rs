//! The device of an attached point.
//!
//! Its record names the socket of the point's own server, never that of `repld`. So the code that
//! looks for a node's devices passes over it. It has no write lease and no holder.

pub(super) mod home;
pub(super) mod shown;
mod udev;

use std::ffi::OsString;
use std::path::Path;
use std::time::{Duration, Instant};

use repl_base::Failure;
use repl_base::procedure::rollback::Rollback;
use repl_base::system::paths::text_or_empty;
use repl_base::system::tree::cannot;
use repl_cluster::config::Node;
use repl_cluster::host::{fstab, mount_table};

use super::block::{is_read_only, opener, user};
use super::detach::remove_device;
use super::existing::lost_server_message;
use super::lock::Lock;
use super::state::{Mark, State};
use super::{AttachArgs, AttachRequest, Method, former_sector_bytes, fuse, kernel, programs};

pub use super::state::POINT_FILE_NAME as FILE_NAME;
pub(crate) use home::Home;
pub(crate) use shown::Shown;
pub use udev::hide_from_udev;

/// The device on which a point is wanted. No other `replctl` attaches it while this value lives.
pub(crate) struct Target<'a> {
    args: &'a AttachArgs,
    node: &'a Node,
    state: State,
    method: Method,
    _lock: Lock,
}

impl<'a> Target<'a> {
    pub(crate) fn lock(args: &'a AttachArgs, node: &'a Node) -> Result<Self, Failure> {
        let (device, method) = args.device_and_method()?;
        let deadline = Instant::now() + Duration::from_secs(args.timeout);
        let lock = Lock::take(&device, deadline);
        let _lock = lock.ok_or_else(|| super::busy(&device.to_string_lossy()))?;
        Ok(Self {
            args,
            node,
            state: State::of(&device),
            method,
            _lock,
        })
    }

    pub(crate) fn device(&self) -> &Path {
        self.state.device()
    }

    pub(crate) fn timeout(&self) -> Duration {
        Duration::from_secs(self.args.timeout)
    }

    /// Returns the point of the requested volume that the device shows, or `None` if the device is
    /// available. Refuses a device that has any other use.
    pub(crate) fn shown(&self) -> Result<Option<Shown>, Failure> {
        let (state, device) = (&self.state, self.device());
        let refuse = |why: &str| {
            let device = device.display();
            Err(failed!(
                "{device} {why}: choose another device for the point"
            ))
        };
        let is_present = state.is_attached() || fuse::live_loop_device(state).is_some();
        if !is_present {
            if self.method == Method::Fuse && fuse::is_foreign(device) {
                return refuse("exists and is not a link to a loop device");
            }
            let fstab =
                text_or_empty("/etc/fstab").map_err(cannot("read", "/etc/fstab".as_ref()))?;
            if is_listed(&fstab, device) {
                return refuse("is in /etc/fstab, so it could be mounted as the live volume");
            }
            return Ok(None);
        }
        if !state.has(Mark::Point) || state.recorded().is_none() {
            return refuse("is already attached");
        }
        let works = state.is_attached() && Home::of(device).is_occupied();
        match Shown::of(state).filter(|_| works) {
            Some(shown)
                if shown.data_dir == self.node.data_dir
                    && shown.volume == self.args.volume
                    && (self.args.check || is_read_only(device) == self.args.read_only) =>
            {
                Ok(Some(shown))
            }
            Some(shown) => Err(shown.is_in_the_way(device)),
            None if self.args.check || user(device).or_else(|| opener(device)).is_some() => {
                Err(Failure::Failed(lost_server_message(device)))
            }
            None => Ok(None),
        }
    }

    /// Starts this program with `server_args`, and connects the available device to it.
    pub(crate) fn attach(&self, shown: &Shown, server_args: &[OsString]) -> Result<(), Failure> {
        let state = &self.state;
        programs::require(self.method, self.device())?;
        // Remove the remains of an interrupted command, or of a killed server.
        remove_device(state, state.method(), false)?;
        let mut rollback = Rollback::default();
        rollback.track_missing_parents(self.device());
        if let Err(failure) = self.connect(server_args).and_then(|()| shown.record(state)) {
            let _ = remove_device(state, self.method, true);
            return Err(failure);
        }
        rollback.commit();
        Ok(())
    }

    fn connect(&self, server_args: &[OsString]) -> Result<(), Failure> {
        let (state, args, home) = (&self.state, self.args, Home::of(self.device()));
        let request = AttachRequest {
            volume: &args.volume,
            socket: &home.socket(),
            device: self.device(),
            sectors: args.sectors(former_sector_bytes(self.node, &args.volume)),
            read_only: args.read_only,
        };
        state.set(Mark::Point)?;
        state.record(&request)?;
        hide_from_udev()?;
        home.start(server_args)?;
        // The server is ready, so even `--timeout 0` gets one whole attempt.
        let deadline = Instant::now() + self.timeout().max(Duration::from_secs(10));
        let block_bytes = super::Sectors::bytes(&request, deadline)?;
        match self.method {
            Method::Kernel => kernel::attach(state, &request, None, block_bytes, deadline),
            _ => fuse::attach(state, &request, None, block_bytes, deadline),
        }
    }
}

/// Returns whether the text of fstab(5) mounts the device.
fn is_listed(table: &str, device: &Path) -> bool {
    fstab::lines(table).any(|line| mount_table::unescape(line.source) == device)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_active_line_of_fstab_reserves_a_device() {
        let fstab = "#/dev/nbd1 /a ext4\n\n /dev/nbd10\t/srv/pbx ext4 noauto\n";
        let listed = ["/dev/nbd1", "/dev/nbd10"].map(|name| is_listed(fstab, Path::new(name)));
        assert_eq!(listed, [false, true]);
    }
}
