//! The list of directories that each volume keeps in its root.
//!
//! A host whose config lacks one of them would run the service on its own old files. So a start
//! binds the directories of both lists, and records the result.

use std::fs;
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Component, Path, PathBuf};

use repl_base::system::anchor::{Anchor, Entry, ForeignLink};
use repl_base::system::programs::UNLIMITED;
use repl_base::system::step::{self, Cancel};
use repl_cluster::manager::config::service::{VolumeMount, has_host_identity};

use crate::files::class::{is_below, overlaps};
use crate::say;
use crate::uncopied::Uncopied;

/// One path on each line. Later versions must be able to read it.
const FILE: &str = ".directories";
const HEADER: &str =
    "# Every host binds these directories. To remove one, delete it here and in each [service].\n";
/// The directory, in the root of a volume, that has all files until a restore is complete.
pub const RESTORE_DRAFT: &str = ".restoring";
/// The directory, in the root of a volume, with the copies that no service uses yet, or any more.
pub const PROTECT_DRAFTS: &str = ".protect";
const BYTES_MAX: u64 = 1 << 20;

/// Returns the reason why no program may use the file system that is mounted on `point`.
pub fn refuse_half_restored(name: &str, point: &Path) -> Result<(), String> {
    match point.join(RESTORE_DRAFT).exists() {
        true => Err(format!(
            "volume {name} is half restored: run replctl restore, or add --abandon"
        )),
        false => Ok(()),
    }
}

pub fn path(mount: &VolumeMount) -> PathBuf {
    mount.point.join(FILE)
}

fn read(file: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    // The service's user may own the volume's root, and must not choose the places of mounts.
    match Anchor::open(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(String::new()),
        Err(error) if ForeignLink::of(&error).is_none() => return Err(error),
        Ok(found) if found.facts().is_file() && found.is_closed() => {
            found.reader()?.take(BYTES_MAX).read_to_end(&mut bytes)?;
            // The root's owner could also give this name to another file of root, such as a log.
            if found.is_fixed() || bytes.starts_with(HEADER.trim_end().as_bytes()) {
                return Ok(String::from_utf8_lossy(&bytes).into_owned());
            }
        }
        _ => {}
    }
    say(&format!(
        "warning: {} is ignored, because not only root can change it",
        file.display()
    ));
    Ok(String::new())
}

/// Returns the mounted volume with the recorded directories that it still has. `all` has the
/// service's mounts.
pub fn complete(mount: &VolumeMount, all: &[VolumeMount]) -> Result<VolumeMount, String> {
    let (file, mut mount) = (path(mount), mount.clone());
    let text = read(&file).map_err(|error| format!("cannot read {}: {error}", file.display()))?;
    let others = all.iter().filter(|other| other.volume != mount.volume);
    let taken = Vec::from_iter(
        others
            .flat_map(|m| &m.directories)
            .chain(all.iter().map(|m| &m.point)),
    );
    for dir in text.lines().map(Path::new).filter(|dir| dir.is_absolute()) {
        if dir.components().all(|part| part != Component::ParentDir)
            && !has_host_identity(dir)
            && !overlaps(dir, &taken)
            && !is_below(dir, &mount.directories)
            && mount.source_of(dir).is_dir()
        {
            say(&format!(
                "warning: {} lists {dir:?}, so it is replicated: add it to [service]",
                file.display()
            ));
            mount.directories.retain(|own| !own.starts_with(dir));
            mount.directories.push(dir.to_owned());
        }
    }
    Ok(mount)
}

fn write(mount: &VolumeMount) -> io::Result<()> {
    let mut lines = Vec::from_iter(
        mount
            .directories
            .iter()
            .map(|dir| format!("{}\n", dir.display())),
    );
    lines.sort();
    let (file, text) = (path(mount), HEADER.to_owned() + &lines.concat());
    if lines.is_empty() || read(&file)? == text {
        return Ok(());
    }
    // A link at either name must not redirect the write.
    let draft = Entry::of(&file.with_extension("new"))?;
    let _ = fs::remove_file(&draft);
    let mut new = fs::File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&draft)?;
    new.write_all(text.as_bytes())?;
    new.sync_all()?;
    fs::rename(&draft, Entry::of(&file)?)?;
    draft.dir.sync()
}

/// Adds the mount's directories to the list, so that every host binds them once the volume has them.
pub fn extend(mount: &VolumeMount, all: &[VolumeMount]) -> Result<(), String> {
    write(&complete(mount, all)?)
        .map_err(|error| format!("cannot write {}: {error}", path(mount).display()))
}

/// Like [`complete`], and records the result. A volume without a quorum blocks only a thread.
pub fn update(
    mount: &VolumeMount,
    all: &[VolumeMount],
    uncopied: &Uncopied,
    cancel: Cancel<'_>,
) -> Result<VolumeMount, String> {
    let (mut mount, all, uncopied) = (mount.clone(), all.to_vec(), uncopied.clone());
    let work = move || {
        for dir in uncopied.take_lacking(&mut mount) {
            say(&format!(
                "warning: {dir:?} is not replicated yet: run replctl protect"
            ));
        }
        let completed =
            refuse_half_restored(&mount.volume, &mount.point).and_then(|()| complete(&mount, &all));
        // A full volume must not keep the service from starting.
        if let Ok(Err(error)) = completed.as_ref().map(write) {
            say(&format!(
                "warning: cannot write {}: {error}",
                path(&mount).display()
            ));
        }
        Ok(completed)
    };
    step::call(UNLIMITED, cancel, work).map_err(|error| error.to_string())?
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn an_older_section_gets_the_directories_that_the_volume_still_has() {
        let root = tempfile::tempdir().unwrap();
        let start = |listed: &[&str]| {
            let directories = listed.iter().map(PathBuf::from).collect();
            let all = [VolumeMount {
                volume: "data".into(),
                point: root.path().into(),
                directories,
            }];
            update(&all[0], &all, &Uncopied::default(), &|| false)
                .unwrap()
                .directories
        };
        for dir in ["a/in", "b"] {
            fs::create_dir_all(root.path().join(dir)).unwrap();
        }
        start(&["/a", "/b", "/gone"]);
        for older in [&["/a"][..], &["/a/in"], &[]] {
            assert_eq!(start(older), ["/a", "/b"].map(Path::new));
        }
        fs::set_permissions(root.path().join(FILE), fs::Permissions::from_mode(0o666)).unwrap();
        assert_eq!(start(&["/a"]), [Path::new("/a")]);
        fs::write(root.path().join(FILE), "a log of root\n/b\n").unwrap();
        fs::set_permissions(root.path(), fs::Permissions::from_mode(0o777)).unwrap();
        assert_eq!(start(&["/a"]), [Path::new("/a")]);
    }

    #[test]
    fn a_forged_list_binds_none_of_the_hosts_accounts_or_keys() {
        let root = tempfile::tempdir().unwrap();
        let mount = VolumeMount {
            volume: "data".into(),
            point: root.path().into(),
            directories: Vec::new(),
        };
        let listed = "/etc\n/etc/ssh\n/etc/replicator\n/root\n/home/a/.ssh\n/opt/pbx\n";
        for dir in listed.lines() {
            fs::create_dir_all(mount.source_of(Path::new(dir))).unwrap();
        }
        fs::write(path(&mount), HEADER.to_owned() + listed).unwrap();
        let completed = complete(&mount, std::slice::from_ref(&mount)).unwrap();
        assert_eq!(completed.directories, [Path::new("/opt/pbx")]);
    }
}
