//! The files of two protected hosts, as `integration/real/release/pack.sh` has packed them with each
//! release since 0.7.0. The unit test beside each file's reader opens that file.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use repl_cluster::config::{Config, Node};
use serde_json::Value;
use tempfile::TempDir;

const PACKS: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../../integration/tests/cluster/packs"
);

/// One host. The directories of its node and of its volume's mount are those of the unpacked files.
pub struct Host {
    pub config: Config,
    pub node: Node,
    /// The volume's mount point, which only the active host has.
    pub volume: PathBuf,
    _dir: TempDir,
}

/// Unpacks the host that had the service, in maintenance, from each release.
pub fn active_hosts() -> Vec<Host> {
    hosts("pbx-b")
}

/// Unpacks the host that had made a backup, and had then given the service away, from each release.
pub fn standbys() -> Vec<Host> {
    hosts("pbx-a")
}

fn hosts(name: &str) -> Vec<Host> {
    if !crate::has_xz() {
        return Vec::new();
    }
    let releases = fs::read_dir(PACKS).unwrap();
    let packs = releases.map(|release| release.unwrap().path().join("protected.tar.xz"));
    let packs = packs.filter(|pack| pack.exists());
    let hosts = Vec::from_iter(packs.map(|pack| unpack(&pack, name)));
    assert!(!hosts.is_empty());
    hosts
}

fn unpack(pack: &Path, name: &str) -> Host {
    let dir = TempDir::new().unwrap();
    let unpacked = Command::new("tar")
        .args(["--no-same-owner", "--strip-components=1", "-xJf"])
        .arg(pack)
        .arg(name)
        .current_dir(&dir)
        .status();
    assert!(unpacked.unwrap().success(), "{}", pack.display());
    let config = Config::load(&dir.path().join("etc/replicator/pbx.toml")).unwrap();
    let mut node = config.node(name).unwrap().1.clone();
    for path in [&mut node.data_dir, &mut node.run_dir] {
        *path = dir.path().join(path.strip_prefix("/").unwrap());
    }
    // The pack has no directories, and these must be private.
    for store in ["carried", "hidden"].map(|store| node.data_dir.join(store)) {
        fs::set_permissions(store, Permissions::from_mode(0o700)).unwrap();
    }
    Host {
        config,
        node,
        volume: dir.path().join("srv/pbx"),
        _dir: dir,
    }
}

/// Checks that a reader has lost nothing: its result, encoded again, has every value of `file`.
#[track_caller]
pub fn assert_read_whole(file: &Path, result: serde_json::Result<Value>) {
    let stored: Value = serde_json::from_slice(&fs::read(file).unwrap()).unwrap();
    let result = result.unwrap();
    let path = file.display();
    assert!(contains(&result, &stored), "{path}: {stored}\n{result}");
}

/// Like equality, but an object may have further keys.
fn contains(all: &Value, part: &Value) -> bool {
    match (all, part) {
        (Value::Object(all), Value::Object(part)) => {
            (part.iter()).all(|(key, part)| all.get(key).is_some_and(|all| contains(all, part)))
        }
        (Value::Array(all), Value::Array(part)) => {
            all.len() == part.len() && all.iter().zip(part).all(|(all, part)| contains(all, part))
        }
        _ => all == part,
    }
}
