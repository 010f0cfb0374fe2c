//! Sees each file that the service opens on a local disk, however briefly.
//!
//! fanotify only notifies here, so no process ever waits for this one. The kernel's queue has a
//! fixed length, and reports when it drops events.

use std::collections::HashMap;
use std::fs::File;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use data_path::reactor::priority;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::eventfd::{EfdFlags, EventFd};
use nix::sys::fanotify::{EventFFlags, Fanotify, FanotifyEvent, InitFlags, MarkFlags, MaskFlags};
use repl_base::system::mutex::lock;
use repl_base::system::paths::below;
use repl_base::system::{mounts, processes, shortage, step};
use repl_cluster::host::mount_table::Mount;
use repl_cluster::manager::config::service::ServiceConfig;

use super::disks::Disks;
use super::processes::Members;
use super::{FILES_MAX, PATH_BYTES_MAX, Sighting, Sightings};
use crate::files::class;
use crate::files::state::Place;

/// An event names only a process id, which must be looked up before that process has ended. The scripts
/// of a real-time Asterisk inherit its priority. So the reader runs ahead of them, for this long at a time.
const RAISED_TIME: Duration = Duration::from_millis(2);
/// The reader's priority for the rest of a backlog.
const NICENESS: i32 = -10;
/// Bounds the work while another program reads a whole disk.
const EVENTS_PER_SECOND_MAX: usize = 20_000;
/// How long a process is taken to stay inside the service, or outside it.
const MEMBER_TIME: Duration = Duration::from_secs(2);
/// A file in regular use is reported again after this time, so that it does not expire.
const REPEAT_TIME: Duration = Duration::from_secs(24 * 3600);
/// How long lost events stay reported.
const LOSS_TIME: Duration = Duration::from_secs(3600);

/// The state that the reading thread shares.
#[derive(Default)]
pub struct Inbox {
    pub members: Members,
    pub sightings: Sightings,
    fault: Option<String>,
    lost_at: Option<Instant>,
}

impl Inbox {
    /// Returns the reason why a file may have been missed.
    pub fn blindness(&self) -> Option<String> {
        let has_lost = self.lost_at.is_some_and(|at| at.elapsed() < LOSS_TIME);
        self.fault
            .clone()
            .or(has_lost.then(|| "too many files were opened at once".to_owned()))
    }
}

/// Observes until it is dropped.
pub struct Opens(Arc<EventFd>);

impl Drop for Opens {
    fn drop(&mut self) {
        let _ = self.0.write(1);
    }
}

impl Opens {
    /// Sees all opens after its return, or puts the reason into the inbox. Rings `bell` at each news.
    pub fn start(
        service: &ServiceConfig,
        inbox: &Arc<Mutex<Inbox>>,
        bell: &Arc<EventFd>,
    ) -> Option<Self> {
        if lock(inbox).members.is_empty() {
            return None;
        }
        let start = || -> std::io::Result<Self> {
            let group = Fanotify::init(
                InitFlags::FAN_CLASS_NOTIF | InitFlags::FAN_CLOEXEC | InitFlags::FAN_NONBLOCK,
                EventFFlags::O_RDONLY
                    | EventFFlags::O_CLOEXEC
                    | EventFFlags::O_NONBLOCK
                    | EventFFlags::O_LARGEFILE,
            )?;
            let (end, mounts) = (
                Arc::new(EventFd::from_flags(EfdFlags::EFD_CLOEXEC)?),
                File::open("/proc/self/mountinfo")?,
            );
            let (inbox, bell) = (Arc::clone(inbox), Arc::clone(bell));
            let mut reader = Reader {
                service: service.clone(),
                ignored: Vec::new(),
                group,
                inbox,
                bell,
                known: HashMap::new(),
                callers: HashMap::new(),
            };
            reader.mark_disks();
            let ended = Arc::clone(&end);
            step::spawn("opens", move || reader.run(&ended, &mounts))
                .map_err(std::io::Error::other)?;
            Ok(Self(end))
        };
        start()
            .inspect_err(|error| {
                lock(inbox).fault = Some(format!("fanotify is not available: {error}"))
            })
            .ok()
    }
}

/// `ProtectSystem=` gives a unit its own mounts of these directories. Once its last process has ended,
/// the kernel shows a path without that directory.
fn own_path(file: BorrowedFd<'_>, shown: &Path) -> Option<PathBuf> {
    let facts = rustix::fs::fstat(file).ok()?;
    let is_same = |path: &PathBuf| matches!(Place::open(path), Ok(Some(place)) if place.facts.ino() == facts.st_ino);
    ["/", "/usr", "/etc"]
        .into_iter()
        .map(|dir| below(dir.as_ref(), shown))
        .find(is_same)
}

/// Waits with a raised priority, and gives that up during a backlog.
fn await_events(sources: &mut [PollFd<'_>], raised_at: &mut Option<Instant>) {
    if poll(sources, PollTimeout::ZERO) == Ok(0) {
        if raised_at.is_none() {
            priority::raise_thread();
        }
        let _ = poll(sources, PollTimeout::NONE);
        *raised_at = Some(Instant::now());
    } else if raised_at.take_if(|at| at.elapsed() > RAISED_TIME).is_some() {
        priority::lower_thread();
        let _ = rustix::process::setpriority_process(None, NICENESS);
    }
}

struct Reader {
    service: ServiceConfig,
    /// The mounts whose events are switched off. Doing that again would keep them busy for a moment.
    ignored: Vec<(u64, PathBuf)>,
    group: Fanotify,
    inbox: Arc<Mutex<Inbox>>,
    bell: Arc<EventFd>,
    /// The files that have been reported. A directory stands for its logs and caches.
    known: HashMap<PathBuf, Sighting>,
    /// The recent processes, each with its name if it belongs to the service.
    callers: HashMap<i32, (Instant, Option<String>)>,
}

impl Reader {
    /// Marks whole file systems, because a unit may have mounts of its own. An unread event keeps its
    /// mount busy, so temporary disks, volumes, images, containers and the host's own state are left out.
    fn mark_disks(&mut self) {
        let (disks, mut fault) = (Disks::read(&self.service), None);
        let visible = disks
            .table
            .iter()
            .filter(|mount| mounts::holding(&disks.table, &mount.point) == Some(mount));
        let (watched, others): (Vec<_>, Vec<_>) = visible.partition(|mount| {
            mount.point == Path::new("/")
                || mounts::is_on_disk(mount)
                    && (!mount.kind.contains("overlay")
                        || mount.point.parent() == Some("/".as_ref()))
                    && !disks.is_temporary(mount)
                    && !mounts::may_be_volume(mount)
                    && (!class::is_of_host(&mount.point) || class::is_for_output(&mount.point))
        });
        let mark = |flags: MarkFlags, mount: &Mount| {
            let events = MaskFlags::FAN_OPEN | MaskFlags::FAN_OPEN_EXEC | MaskFlags::FAN_CLOSE;
            self.group.mark(
                MarkFlags::FAN_MARK_ADD | flags,
                events,
                rustix::fs::CWD,
                Some(&mount.point),
            )
        };
        for mount in &watched {
            let marked = mark(MarkFlags::FAN_MARK_FILESYSTEM, mount);
            fault = fault.or(marked
                .err()
                .map(|error| format!("fanotify cannot watch {:?}: {}", mount.point, error.desc())));
        }
        // A bind mount or a snapshot of btrfs belongs to a marked file system.
        let mut ignored = Vec::new();
        for mount in others {
            let flags = MarkFlags::FAN_MARK_MOUNT
                | MarkFlags::FAN_MARK_IGNORED_MASK
                | MarkFlags::FAN_MARK_IGNORED_SURV_MODIFY;
            let key = (mount.id, mount.point.clone());
            if disks.is_temporary(mount)
                && watched.iter().any(|disk| disk.device == mount.device)
                && (self.ignored.contains(&key) || mark(flags, mount).is_ok())
            {
                ignored.push(key);
            }
        }
        self.ignored = ignored;
        lock(&self.inbox).fault = fault;
    }

    fn run(mut self, end: &EventFd, mounts: &File) {
        let mut raised_at = None;
        let (mut second, mut count, mut day) = (Instant::now(), 0, Instant::now());
        loop {
            let mut sources = [
                PollFd::new(end.as_fd(), PollFlags::POLLIN),
                PollFd::new(mounts.as_fd(), PollFlags::POLLPRI),
                PollFd::new(self.group.as_fd(), PollFlags::POLLIN),
            ];
            await_events(&mut sources, &mut raised_at);
            match sources.map(|source| source.any() == Some(true)) {
                [true, ..] => return,
                [_, true, _] => self.mark_disks(),
                _ => {}
            }
            if count > EVENTS_PER_SECOND_MAX || second.elapsed().as_secs() > 0 {
                self.rest(second + Duration::from_secs(1), mounts);
                (second, count) = (Instant::now(), 0);
                self.callers.retain(|_, (at, _)| at.elapsed() < MEMBER_TIME);
            }
            if day.elapsed() > REPEAT_TIME || self.known.len() > 4 * FILES_MAX {
                (day, self.known) = (Instant::now(), HashMap::new());
            }
            // Any other error concerns one file, which the kernel could not open for its event.
            let events = self.group.read_events().inspect_err(|error| {
                if shortage::explains(&(*error).into()) {
                    self.note_loss();
                }
            });
            let events = events.unwrap_or_default();
            count += events.len().max(1);
            events.iter().for_each(|event| self.identify(event));
            events.iter().for_each(|event| self.note(event));
        }
    }

    /// Reads no events until `end`. A new mount must not collect any meanwhile.
    fn rest(&mut self, end: Instant, mounts: &File) {
        while let Some(left) = end.checked_duration_since(Instant::now()) {
            let limit = PollTimeout::try_from(left.as_millis() + 1).unwrap_or(PollTimeout::ZERO);
            if poll(
                &mut [PollFd::new(mounts.as_fd(), PollFlags::POLLPRI)],
                limit,
            ) == Ok(1)
            {
                self.mark_disks();
            }
        }
    }

    fn note_loss(&self) {
        lock(&self.inbox).lost_at = Some(Instant::now());
        let _ = self.bell.write(1);
    }

    /// systemd and cron move a child, or change its account, before it runs its program.
    fn identify(&mut self, event: &FanotifyEvent) {
        let pid = event.pid();
        if pid > 0
            && (event.mask().contains(MaskFlags::FAN_OPEN_EXEC) || !self.callers.contains_key(&pid))
        {
            let members = lock(&self.inbox).members.clone();
            if let Ok(Some(is_member)) = members.has(pid) {
                let name = is_member
                    .then(|| processes::name(pid).unwrap_or_else(|| "a process".to_owned()));
                self.callers.insert(pid, (Instant::now(), name));
            }
        }
    }

    fn note(&mut self, event: &FanotifyEvent) {
        let Some(file) = event.fd() else {
            return self.note_loss();
        };
        let Some((_, Some(name))) = self.callers.get(&event.pid()) else {
            return;
        };
        let path = std::fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd())).ok();
        let Some(path) = path.filter(|path| path.as_os_str().len() <= PATH_BYTES_MAX) else {
            return;
        };
        let mut sighting = Sighting {
            program: String::new(),
            is_read: event.mask().contains(MaskFlags::FAN_CLOSE_NOWRITE),
            is_written: event.mask().contains(MaskFlags::FAN_CLOSE_WRITE),
        };
        let is_disposable =
            class::is_scratch(&path) || class::is_in_local_directory(&self.service, &path);
        let key = match path.parent().filter(|_| is_disposable) {
            None => path.as_path(),
            Some(dir)
                if sighting.is_written
                    && (class::is_for_output(dir) || !class::is_scratch(dir)) =>
            {
                dir
            }
            Some(_) => return,
        };
        if self
            .known
            .get_mut(key)
            .is_some_and(|known| !known.add(&sighting))
        {
            return;
        } else if lock(&self.inbox).sightings.len() >= 4 * FILES_MAX {
            return self.note_loss();
        }
        self.known.entry(key.to_owned()).or_insert(sighting.clone());
        sighting.program = processes::name(event.pid()).unwrap_or_else(|| name.clone());
        let own = own_path(file, &path);
        lock(&self.inbox)
            .sightings
            .push((own.unwrap_or(path), sighting));
        let _ = self.bell.write(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reader_gives_up_its_priority_for_the_rest_of_a_backlog() {
        let backlog = EventFd::from_value(1).unwrap();
        let mut sources = [PollFd::new(backlog.as_fd(), PollFlags::POLLIN)];
        let mut raised_at = Some(Instant::now() - 2 * RAISED_TIME);
        for _ in 0..2 {
            await_events(&mut sources, &mut raised_at);
            assert_eq!(raised_at, None);
        }
    }
}
