//! The files without which a config does not work on another host: the operator's own programs, and
//! the credentials.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use repl_base::nodes::witness_secret;
use repl_base::ui::output::say;
use repl_cluster::config::backup::Method;
use repl_cluster::config::programs::in_config as programs;
use repl_cluster::config::{Config, Node, NodeRole};
use repl_cluster::manager::config::service::Probe;
use repl_cluster::tls::issued::replaces_secret;
use repl_service::backups::restic;
use repl_service::systems::bound_directories;

#[derive(Clone)]
pub(super) struct Companion {
    pub(super) path: PathBuf,
    pub(super) bytes: Vec<u8>,
    pub(super) mode: u32,
    /// Whether a host may have other contents, which then stay.
    pub(super) may_differ: bool,
}

/// Reads the files of `me` that the host of `node` needs. A witness gets no credentials of the service.
pub(super) fn of(config: &Config, me: &Node, node: &Node) -> Vec<Companion> {
    let mut paths = Vec::from_iter(config.notify.iter().map(|notify| notify.command.clone()));
    let credentials = config.file.with_file_name("provider.env");
    if node.role == NodeRole::Data {
        paths.extend(programs(config).map(|(_, path)| path.to_owned()));
        paths.extend(
            config
                .provider()
                .into_iter()
                .flat_map(|provider| [provider.program.clone(), credentials.clone()]),
        );
        if let Some(Probe::Command(line)) = config
            .service
            .as_ref()
            .and_then(|service| service.probe.as_ref())
        {
            paths.extend(line.split_whitespace().next().map(PathBuf::from));
        }
        match me.backup().map(|backup| &backup.method) {
            Some(Method::Command { program, .. }) => paths.push(program.clone()),
            Some(Method::Restic { file, .. }) => paths.extend(restic::access_files(file)),
            None => {}
        }
    }
    paths.sort();
    paths.dedup();
    paths.retain(|path| path.is_absolute() && !is_packaged(path) && !is_of_service(config, path));
    let read = |path: PathBuf| {
        let file = path.metadata().ok()?;
        let bytes = is_trusted(&path)
            .then(|| Config::read(&path).ok())
            .flatten();
        if bytes.is_none() {
            let name = &node.name;
            say(&format!(
                "{name}: {path:?} is not copied, because it is too large or another account can change it"
            ));
        }
        Some(Companion {
            may_differ: path == credentials || is_per_host(config, &path),
            path,
            bytes: bytes?,
            mode: file.mode() & 0o755,
        })
    };
    paths.into_iter().filter_map(read).collect()
}

/// Reads the secret for a new host. A witness gets only its certificate.
pub(super) fn secret(config: &Config, me: &Node, node: &Node) -> Option<Companion> {
    let bytes = match replaces_secret(config, node) {
        true => witness_secret::issue(config, me, node).ok()?.into_bytes(),
        false => Config::read(&config.secret_file(&me.name)).ok()?,
    };
    Some(Companion {
        path: config.secret_file(&node.name),
        bytes,
        mode: 0o600,
        may_differ: false,
    })
}

/// A fence handler or a failover command often has the addresses of one host, or of its peer.
fn is_per_host(config: &Config, path: &Path) -> bool {
    programs(config).any(|(key, program)| program == path && !key.starts_with("[notify]"))
}

fn is_packaged(path: &Path) -> bool {
    ["/usr", "/bin", "/sbin", "/lib"]
        .iter()
        .any(|dir| path.starts_with(dir))
        && !path.starts_with("/usr/local")
}

/// Whether the path moves with the service, or is meant to differ.
fn is_of_service(config: &Config, path: &Path) -> bool {
    config.service.iter().any(|service| {
        let points = service.mounts.iter().map(|mount| &mount.point);
        let mut dirs = bound_directories(service)
            .chain(points)
            .chain(&service.local)
            .chain(&service.carry);
        dirs.any(|dir| path.starts_with(dir))
    })
}

/// Whether only root and this user decide the contents at the path.
fn is_trusted(path: &Path) -> bool {
    // Where Debian's group `staff` may write to `/usr/local`, it controls root's `PATH` anyway.
    const STAFF: u32 = 50;
    let user = nix::unistd::geteuid().as_raw();
    path.ancestors().all(|part| match part.symlink_metadata() {
        Ok(file) if ![0, user].contains(&file.uid()) => false,
        Ok(link) if link.is_symlink() => {
            part.exists()
                && part
                    .read_link()
                    .is_ok_and(|target| is_trusted(&part.with_file_name("").join(target)))
        }
        Ok(file) => {
            file.mode()
                & if [0, STAFF].contains(&file.gid()) {
                    0o002
                } else {
                    0o022
                }
                == 0
        }
        Err(_) => false,
    })
}
