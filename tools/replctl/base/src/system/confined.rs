//! Runs programs that take paths, such as rsync, among the files of other accounts.
//!
//! Such a program looks at a directory, and opens the files in it later. By then the directory can
//! be a link to `/etc`. So the program gets a view of the host's files in which the kernel follows
//! no link. The view also lacks the mounts inside the named directories, whose files are not ours.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use nix::sched::{CloneFlags, setns, unshare};
use rustix::mount::{
    MountFlags, MountPropagationFlags, mount_bind, mount_bind_recursive, mount_change,
    mount_remount,
};

use super::anchor::Anchor;
use super::mounts;
use super::paths::{below, create_private_dirs};
use crate::Failure;

/// The place of the view. For all other processes it is an empty directory.
const ROOT: &str = "/run/replicator-view";

fn failed(error: io::Error) -> Failure {
    failed!("cannot set up a private view of the files: {error}; run this as root")
}

/// Runs `work` on a thread with a mount table of its own. A kill leaves none of its mounts behind.
pub fn with_own_mounts<T: Send>(
    work: impl FnOnce() -> Result<T, Failure> + Send,
) -> Result<T, Failure> {
    let enter = || -> io::Result<File> {
        let host = File::open("/proc/thread-self/ns/mnt")?;
        unshare(CloneFlags::CLONE_NEWNS)?;
        mount_change(
            "/",
            MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC,
        )?;
        Ok(host)
    };
    let inside = || {
        let host = enter().map_err(failed)?;
        let result = work();
        // The end of the thread would release the devices only after the caller has gone on.
        let _ = setns(host, CloneFlags::CLONE_NEWNS);
        result
    };
    let ended = std::thread::scope(|scope| scope.spawn(inside).join());
    ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Returns the place in the view of a path without links.
pub fn path(real: &Path) -> PathBuf {
    below(ROOT.as_ref(), real)
}

/// Runs `work` with a view that has the file systems of these paths, which have no links.
pub fn run<T: Send>(
    paths: &[PathBuf],
    work: impl FnOnce() -> Result<T, Failure> + Send,
) -> Result<T, Failure> {
    with_own_mounts(|| {
        build(paths).map_err(failed)?;
        work().map_err(|why| Failure::Failed(why.to_string().replace(ROOT, "")))
    })
}

/// Runs `work` with a path that leads to the present `dir`, also if another account renames that.
pub fn pinned<T: Send>(
    dir: &Path,
    work: impl FnOnce(&Path) -> Result<T, Failure> + Send,
) -> Result<T, Failure> {
    let pin = || {
        create_private_dirs(ROOT.as_ref())?;
        Ok(mount_bind_recursive(Anchor::open(dir)?.path(), ROOT)?)
    };
    let shown = |why: Failure| why.to_string().replace(ROOT, &dir.to_string_lossy());
    with_own_mounts(|| {
        pin().map_err(failed)?;
        work(ROOT.as_ref()).map_err(|why| Failure::Failed(shown(why)))
    })
}

fn build(paths: &[PathBuf]) -> io::Result<()> {
    create_private_dirs(ROOT.as_ref())?;
    let table = mounts::read().map_err(io::Error::other)?;
    for dir in BTreeSet::from_iter(paths.iter().flat_map(|path| path.ancestors())) {
        if let Some(mount) = mounts::holding(&table, dir).filter(|mount| mount.point == dir) {
            let mut flags = MountFlags::BIND | MountFlags::NOSYMFOLLOW | MountFlags::NODEV;
            flags.set(MountFlags::RDONLY, !mount.is_writable);
            mount_bind(Anchor::open(dir)?.path(), path(dir))?;
            mount_remount(path(dir), flags, "")?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::system::programs::ask;
    use crate::system::tree::{self, TreeStats};

    #[test]
    fn neither_a_program_nor_a_walk_nor_a_removal_gets_through_a_link_or_into_a_mount() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap();
        let checked = with_own_mounts(|| {
            let line = "cd $0 && mkdir own share && mount -t tmpfs x share && ln -s own link \
                        && touch own/file share/file";
            ask("sh", &["-c", line, root.to_str().unwrap()])?;
            assert_eq!(TreeStats::of([&root])?.files, 4);
            assert!(tree::remove(&root).is_err() && root.join("share/file").exists());
            run(std::slice::from_ref(&root), || {
                let read = |name| ask("cat", &[path(&root).join(name).to_str().unwrap()]);
                Ok(["own/file", "link/file", "share/file"].map(|name| read(name).is_ok()))
            })
        });
        // Without the right to mount, no program runs at all.
        let may_mount = ask(
            "unshare",
            &[
                "--mount",
                "mount",
                "-t",
                "tmpfs",
                "x",
                root.to_str().unwrap(),
            ],
        )
        .is_ok();
        assert_eq!(checked.ok(), may_mount.then_some([true, false, false]));
    }
}
