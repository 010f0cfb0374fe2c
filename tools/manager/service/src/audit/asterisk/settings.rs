//! Finds the config files that Asterisk has loaded, but could not read at its next start.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use procfs::process::{Process, Status};
use repl_base::system::paths::paths_in;
use repl_cluster::host::shell::quoted;
use rustix::fs::getxattr;
use servers::asterisk::CONFIG;

use super::{Launch, is_ours};
use crate::audit::{Problem, Scene, Stance, finding};

/// Returns a finding for the first such file.
pub(in crate::audit) fn unreadable(scene: &Scene) -> Option<Problem> {
    let (declared, host) = (&scene.subject.declared, &scene.layout.table);
    let server = scene.processes.iter().find(|process| {
        scene.subject.stance == Stance::Active
            && process.name == "asterisk"
            && process.launch == Some(Launch::Server)
            && is_ours(declared, Launch::Server, &process.mounts, host)
    })?;
    let Status {
        fuid,
        fgid,
        mut groups,
        ..
    } = Process::new(server.handle.pid).ok()?.status().ok()?;
    groups.push(fgid);
    let file = closed_to(Path::new(CONFIG).parent()?, fuid, &groups)?;
    let text =
        format!("Asterisk may not read {file:?}, so it would lack those settings after a failover");
    let name = quoted(&file.to_string_lossy());
    // Unlike `chmod`, this follows no link that the server's account puts in the file's place.
    let command = format!("chown -h {fuid} {name}");
    Some(finding(text, "").run("let it read the file", command))
}

fn closed_to(dir: &Path, user: u32, groups: &[u32]) -> Option<PathBuf> {
    let is_closed = |path: &PathBuf| {
        // The owner of the directory could aim a link, and so the step, at any file.
        let file = path.symlink_metadata().ok().filter(|file| file.is_file());
        let lacks_bit = file.is_some_and(|file| {
            let bit = match groups.contains(&file.gid()) {
                true => 0o040,
                false => 0o004,
            };
            ![0, file.uid()].contains(&user) && file.mode() & bit == 0
        });
        lacks_bit && getxattr(path, c"system.posix_acl_access", &mut [0_u8; 0]).is_err()
    };
    let settings = paths_in(dir).filter(|path| path.extension().is_some_and(|end| end == "conf"));
    settings.filter(is_closed).min()
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_file_is_closed_unless_its_owner_its_group_or_all_may_read_it() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("pjsip.conf");
        fs::write(&file, "").unwrap();
        let (owner, group) = fs::metadata(&file).map(|it| (it.uid(), it.gid())).unwrap();
        for (mode, user, groups, is_closed) in [
            (0o600, owner, &[][..], false),
            (0o600, 0, &[], false),
            (0o600, owner + 1, &[group], true),
            (0o640, owner + 1, &[group], false),
            (0o640, owner + 1, &[], true),
            (0o644, owner + 1, &[], false),
        ] {
            fs::set_permissions(&file, Permissions::from_mode(mode)).unwrap();
            let found = closed_to(dir.path(), user, groups);
            assert_eq!(found.is_some(), is_closed, "{mode:o} {user}");
        }
    }
}
