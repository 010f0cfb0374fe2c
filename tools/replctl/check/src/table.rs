//! The disk's rows in the table of observers. `tools/manager/service-check/src` has the manager's.

use repl_cluster::admin::Code;
use repl_cluster::admin::Problem;

use crate::backing_files::{self as files, has_idle_files, has_idle_stores, has_volumes};
use crate::host::Host;
use crate::observer::Stage::{Access, Cluster, Daemon, Files, Paths, Peers, Platform, Start};
use crate::observer::User::{Check, Drbd, Init, Install, Layout};
use crate::observer::{Observer, always, row};
use crate::{
    cluster, contents, encryption, exposure, limits, peers, platform, programs, running, snapshots,
    start, tls, undo,
};

/// The columns are the stage, the subject, the users, the condition and the observer.
#[rustfmt::skip]
pub(crate) fn rows() -> Vec<Observer> {
    let is_data = |h: &Host<'_>| h.is_data();
    let is_stopped = |h: &Host<'_>| !h.is_running;
    let can_start = |h: &Host<'_>| !h.has(Code::NoRestart);
    let has_data_dir = |h: &Host<'_>| h.is_data() && !h.has(Code::BadDirectory);
    let has_own_stores = |h: &Host<'_>| !h.is_running && !h.drbd_has_stores;
    // After a denial, the program that has this node's addresses may be its own `repld`.
    let is_surely_stopped = |h: &Host<'_>| !h.is_running && h.denial.is_none();
    let denial = |h: &Host<'_>| Some(Problem::failure(Code::Unreadable, h.denial.as_ref()?));
    vec![
        row(Access, "config", &[Check], always, start::summary),
        row(Access, "run_dir", &[Check], always, denial),
        row(Access, "tls", &[Check], always, |h| tls::check(h.config, h.node)),
        row(Access, "tls", &[Install], always, |h| tls::before_installing(h.config, h.node)),
        row(Start, "config", &[Check, Install], always, start::obstacle),
        row(Start, "journal", &[Check], can_start, start::journal_size),
        row(Start, "config", &[Check], can_start, start::pending),
        // The advice to save a mounted store's files must precede that for its repair.
        row(Files, "store", &[Check], always, exposure::stores),
        row(Files, "fstab", &[Check], always, exposure::fstab),
        row(Files, "data_dir", &[Check, Layout], always, |h| files::data_dir(h.node)),
        row(Files, "space", &[Check, Layout], has_data_dir, files::room_to_create),
        row(Files, "data_dir", &[Check, Layout], has_volumes, files::copy_on_write),
        row(Files, "run_dir", &[Check, Layout], always, |h| files::run_dir(h.node)),
        row(Files, "config", &[Check, Init], has_volumes, |h| files::volumes(h.config, h.node)),
        row(Files, "space", &[Check, Layout], has_volumes, files::room_to_grow),
        row(Files, "node", &[Check, Init], always, files::node),
        row(Files, "store", &[Check, Init], has_own_stores, files::foreign_store),
        row(Files, "journal", &[Check, Init], has_idle_files, files::journal),
        row(Files, "store", &[Check, Init], has_idle_stores, files::stores),
        row(Files, "sums", &[Check, Init], has_idle_files, files::checksums),
        row(Files, "stage", &[Check, Init], has_idle_files, files::stage),
        row(Files, "journal", &[Check, Init], is_stopped, contents::journal),
        row(Files, "store", &[Check, Init], has_own_stores, contents::stores),
        row(Files, "space", &[Check, Layout], always, files::thin_pools),
        row(Files, "data_dir", &[Check, Layout], always, |h| files::open_data_dir(h.node)),
        row(Files, "luks", &[Check, Init], always, encryption::check),
        row(Files, "io_uring", &[Check, Init, Drbd], is_stopped, |_| limits::next_engine()),
        // A running node has its memory. `start::obstacle` checks a changed setting.
        row(Files, "memory", &[Check, Layout, Drbd], is_stopped, |h| limits::memory(h.config)),
        row(Files, "memlock", &[Check, Init], always, |h| limits::locked_memory(h.config)),
        row(Files, "nofile", &[Check, Init, Drbd], always, |_| limits::files()),
        row(Files, "fencing", &[Check, Init, Drbd], always, programs::fencing),
        row(Files, "notify", &[Check, Init, Drbd], always, programs::notify),
        row(Files, "watchdog", &[Check, Init, Drbd], always, programs::watchdog),
        row(Files, "failover", &[Check, Init, Drbd], always, programs::failover),
        row(Platform, "kernel", &[Check, Init], is_data, |_| platform::kernel("/".as_ref())),
        row(Platform, "selinux", &[Check, Init], is_data, |_| platform::selinux("/".as_ref())),
        row(Platform, "snapshot", &[Check], always, |h| snapshots::check(h.node, Problem::warning)),
        row(Platform, "snapshot", &[Layout], always, |h| snapshots::check(h.node, Problem::failure)),
        row(Paths, "unit", &[Check, Init, Install, Drbd], always, |h| start::sandbox(h.config, h.node)),
        row(Paths, "address", &[Check, Layout, Drbd], is_surely_stopped, peers::own_addresses),
        row(Paths, "undo", &[Check], always, undo::check),
        row(Daemon, "io_uring", &[Check], |h| h.is_running, limits::running_engine),
        row(Daemon, "status", &[Check], |h| h.denial.is_none(), running::check),
        row(Peers, "peer", &[Check], always, peers::check),
        // The next two rows leave out a lack that this one has named.
        row(Peers, "pacemaker", &[Check], always, cluster::pacemaker),
        row(Peers, "hosts", &[Check], always, cluster::differences),
        row(Cluster, "cluster", &[Check], always, cluster::causes),
    ]
}
