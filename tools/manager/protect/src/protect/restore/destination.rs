//! Keeps other accounts out of the directory of a download. restic follows each link that it finds.

use std::fs::{self, Permissions};
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use repl_base::Failure;
use repl_base::system::anchor::Anchor;
use repl_base::system::confined;
use repl_base::system::paths::entries_in;
use repl_base::system::tree::cannot;

/// Marks a directory as a download. It names the backup once that is complete and checked.
pub(super) const RECEIPT: &str = ".downloaded";

/// Creates `dir` if it is missing. Refuses one to which another account can write.
pub(super) fn open(dir: &Path) -> Result<Anchor, Failure> {
    let found = Anchor::create(dir, 0o700).map_err(cannot("write to", dir))?;
    match found.is_closed() {
        true => Ok(found),
        false => Err(failed!(
            "another account can write to {:?}: name a directory that does not exist yet",
            found.real()
        )),
    }
}

/// Refuses unless `dir` is empty, or a download.
pub(super) fn refuse_other_files(dir: &Path) -> Result<(), Failure> {
    if !dir.join(RECEIPT).exists() && entries_in(dir).any(|e| e.file_name() != "lost+found") {
        bail!("{} is not empty: name a new directory", dir.display());
    }
    Ok(())
}

/// Refuses a directory below `--scratch` that another account could replace. The steps of a restore
/// use its path for hours.
pub(super) fn check_scratch(dir: &Path) -> Result<(), Failure> {
    for place in dir.ancestors() {
        let found = match Anchor::open(place) {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            found => found.map_err(cannot("write to", dir))?,
        };
        if !found.is_fixed() || !found.is_closed() && (place == dir || !found.is_sticky()) {
            bail!("another account can change {place:?}: name a directory of root with --scratch");
        }
        break;
    }
    Ok(())
}

/// Runs `write` with a path that keeps leading to `dir`, which no other account can enter meanwhile.
pub(super) fn with_trial(
    dir: &Path,
    write: impl FnOnce(&Path) -> Result<(), Failure> + Send,
) -> Result<(), Failure> {
    let write_privately = |path: &Path| {
        let before = open(path)?.facts().permissions();
        let set = |mode| fs::set_permissions(path, mode).map_err(cannot("write to", dir));
        refuse_other_files(path)?;
        set(Permissions::from_mode(0o700))?;
        write(path).and(set(before))
    };
    let found = open(dir)?;
    match found.is_fixed() || !nix::unistd::geteuid().is_root() {
        true => write_privately(found.real()),
        false => confined::pinned(dir, write_privately),
    }
}
