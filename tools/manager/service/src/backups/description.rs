//! The description that each built-in backup has beside its volumes. Later versions must be able
//! to read it: `docs/guides/backup.md` has the layout.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

use repl_base::Failure;
use repl_base::system::anchor::Anchor;
use repl_base::system::tree::{self, cannot};
use repl_base::system::watched::Stop;
use repl_cluster::config::is_name;
use repl_cluster::host::{bounded, durable};
use repl_cluster::manager::admin::inventory::{Account, Kind, Traits};
use serde::{Deserialize, Serialize};

use super::restic::{Entry, Repository};
use super::snapshot::Snapshot;
use crate::files::state::{acl_entries, kind_of_tag};

/// The directory of the description. No volume's name begins with a dot.
pub const DIR: &str = ".replicator";
/// The only file of a volume that is stored as an image.
pub const IMAGE: &str = "image";
const FILE: &str = "backup.json";
const CONFIG: &str = "config.toml";
const LOCAL: &str = "local";
/// Rises only with a change that an older `replctl restore` must not ignore.
pub const FORMAT: u32 = 1;

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Description {
    pub format: u32,
    pub volumes: Vec<Volume>,
    /// The owners of the files, with the ids that they have in the backup.
    pub accounts: Vec<Account>,
    /// The service's versions, and the checksums of its local files.
    pub traits: Traits,
    pub settings: Vec<Setting>,
    /// The config without its secrets. It has a file of its own.
    #[serde(skip)]
    pub config: toml::Table,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Volume {
    pub name: String,
    /// Zero if the size is unknown.
    pub size_bytes: u64,
    /// `None` if the volume is stored as an image.
    pub file_system: Option<FileSystem>,
    pub contents: Contents,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct FileSystem {
    pub kind: String,
    pub uuid: Option<String>,
    pub label: Option<String>,
}

/// The totals of a directory tree.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct Contents {
    /// The names of regular files, and the sum of their lengths. A complete copy has the same.
    pub files: u64,
    pub file_bytes: u64,
    /// The inodes and the space that the tree takes.
    pub inodes: u64,
    pub used_bytes: u64,
}

/// A file of the service that each host has for itself.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Setting {
    pub path: PathBuf,
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    #[serde(skip)]
    pub bytes: Vec<u8>,
}

impl Setting {
    pub fn read(path: &Path) -> io::Result<Self> {
        let found = Anchor::open(path)?;
        let bytes = bounded::rest_of(found.reader()?)?;
        let file = found.facts();
        let (mode, uid, gid) = (file.mode() & 0o777, file.uid(), file.gid());
        Ok(Self {
            path: path.to_owned(),
            mode,
            uid,
            gid,
            bytes,
        })
    }

    /// Returns the place of a copy of the file below `dir`.
    pub fn below(&self, dir: &Path) -> PathBuf {
        let parts = self
            .path
            .components()
            .filter(|part| matches!(part, Component::Normal(_)));
        dir.join(PathBuf::from_iter(parts))
    }
}

impl Contents {
    /// Returns the totals of a tree, and the users and groups that own its files or are in its ACLs.
    pub fn of(root: &Path) -> Result<(Self, BTreeSet<(Kind, u32)>), Failure> {
        let (mut contents, mut owners, mut linked) =
            (Self::default(), BTreeSet::new(), BTreeSet::new());
        let mut acl = [0; 4096];
        tree::walk(root, |path, file| {
            if file.is_file() {
                contents.files += 1;
                contents.file_bytes += file.len();
            }
            if file.nlink() == 1 || linked.insert(file.ino()) {
                contents.inodes += 1;
                contents.used_bytes += file.blocks() * 512;
            }
            owners.extend([(Kind::User, file.uid()), (Kind::Group, file.gid())]);
            for name in [c"system.posix_acl_access", c"system.posix_acl_default"] {
                let length = rustix::fs::lgetxattr(path, name, &mut acl[..]).unwrap_or(0);
                owners.extend(named_in(&acl[..length]));
            }
            Ok(())
        })?;
        Ok((contents, owners))
    }
}

/// Returns the users and groups in an ACL.
fn named_in(acl: &[u8]) -> impl Iterator<Item = (Kind, u32)> {
    acl_entries(acl).filter_map(|(tag, _, id)| Some((kind_of_tag(tag)?, id)))
}

impl Description {
    /// Writes the description into the root of a backup.
    pub fn write(&self, root: &Path) -> io::Result<()> {
        let dir = root.join(DIR);
        let write = |path: PathBuf, bytes: &[u8]| durable::write(&path, bytes, 0o600, false);
        for setting in &self.settings {
            write(setting.below(&dir.join(LOCAL)), &setting.bytes)?;
        }
        write(dir.join(CONFIG), self.config.to_string().as_bytes())?;
        write(dir.join(FILE), &serde_json::to_vec_pretty(self)?)
    }

    fn read(root: &Path) -> io::Result<Self> {
        let dir = root.join(DIR);
        let json: serde_json::Value = serde_json::from_slice(&bounded::read(dir.join(FILE))?)?;
        if json["format"] != FORMAT {
            return Err(io::Error::other(
                "a newer replctl has made it; install that version",
            ));
        }
        let mut found: Self = serde_json::from_value(json)?;
        if !found.volumes.iter().all(|volume| is_name(&volume.name)) {
            return Err(io::Error::other("a volume has an invalid name"));
        }
        found.config = bounded::text(dir.join(CONFIG))?
            .parse()
            .map_err(io::Error::other)?;
        for setting in &mut found.settings {
            setting.bytes = bounded::read(setting.below(&dir.join(LOCAL)))?;
        }
        Ok(found)
    }

    /// Downloads the description. For the snapshot of a script, derives one from its files.
    pub fn fetch(
        repository: &Repository,
        snapshot: &Snapshot,
        stop: Stop<'_>,
    ) -> Result<Self, Failure> {
        if !snapshot.is_described() {
            return Ok(Self::derive(repository.entries(snapshot, stop)?));
        }
        let dir = tempfile::tempdir().map_err(cannot("write to", &std::env::temp_dir()))?;
        repository
            .download(snapshot, &[DIR], dir.path())
            .run(stop)?;
        Self::read(dir.path()).map_err(cannot(
            "read the description of backup",
            snapshot.short_id.as_ref(),
        ))
    }

    /// Whether both backups have file systems, but none in common.
    pub fn is_unrelated_to(&self, other: &Self) -> bool {
        let [own, others] = [self, other].map(|backup| {
            let volumes = backup.volumes.iter();
            BTreeSet::from_iter(volumes.filter_map(|v| v.file_system.as_ref()?.uuid.as_ref()))
        });
        !own.is_empty() && !others.is_empty() && own.is_disjoint(&others)
    }

    /// Returns the names and addresses of the hosts that made the backup.
    pub fn hosts(&self) -> Option<String> {
        let host = |node: &toml::Value| {
            let text = |key| Some(node.get(key)?.as_str()?.escape_debug());
            Some(format!("{}={}", text("name")?, text("address")?))
        };
        let nodes = self.config.get("node")?.as_array()?;
        Some(Vec::from_iter(nodes.iter().filter_map(host)).join(" "))
    }

    /// A script stores one directory for each volume, and restic adds the names of the owners.
    pub fn derive(entries: Vec<Entry>) -> Self {
        let (mut volumes, mut names) = (BTreeMap::<String, Contents>::new(), BTreeMap::new());
        for entry in entries {
            names.insert((Kind::User, entry.uid), entry.user);
            names.insert((Kind::Group, entry.gid), entry.group);
            let top = entry.path.trim_start_matches('/').split_once('/');
            if let Some((volume, _)) = top.filter(|(volume, _)| is_name(volume)) {
                let contents = volumes.entry(volume.to_owned()).or_default();
                contents.inodes += 1;
                if entry.r#type == "file" {
                    contents.files += 1;
                    contents.file_bytes += entry.size;
                    contents.used_bytes += entry.size.next_multiple_of(4096);
                }
            }
        }
        names.retain(|_, name| !name.is_empty());
        let ext4 = FileSystem {
            kind: "ext4".to_owned(),
            ..FileSystem::default()
        };
        let volume = |(name, contents)| Volume {
            name,
            size_bytes: 0,
            file_system: Some(ext4.clone()),
            contents,
        };
        Self {
            volumes: volumes.into_iter().map(volume).collect(),
            accounts: names
                .into_iter()
                .map(|((kind, id), name)| Account { kind, name, id })
                .collect(),
            ..Self::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Repositories have this text. Never change it.
    const FORMAT_1: &str = r#"{"format":1,"volumes":[{"name":"data","size_bytes":8192,
        "file_system":{"kind":"xfs","uuid":"u","label":null},
        "contents":{"files":1,"file_bytes":2,"inodes":3,"used_bytes":4}}],
        "accounts":[{"kind":"user","name":"pbx","id":101}],
        "traits":{"versions":{"asterisk":"16"},"files":{"/etc/odbc.ini":"00"}},
        "settings":[{"path":"/etc/odbc.ini","mode":420,"uid":0,"gid":0}]}"#;

    fn read(json: &str) -> io::Result<Description> {
        let root = tempfile::tempdir().unwrap();
        for (name, text) in [
            ("backup.json", json),
            ("config.toml", "a = 1"),
            ("local/etc/odbc.ini", "x"),
        ] {
            durable::write(
                &root.path().join(".replicator").join(name),
                text.as_bytes(),
                0o600,
                false,
            )?;
        }
        Description::read(root.path())
    }

    #[test]
    fn the_first_format_stays_readable_and_a_later_one_is_refused() {
        let found = read(FORMAT_1).unwrap();
        assert_eq!(
            serde_json::to_string(&found).unwrap(),
            String::from_iter(FORMAT_1.split_whitespace())
        );
        assert_eq!(found.settings[0].bytes, b"x");
        assert!(
            read(r#"{"format":2}"#)
                .unwrap_err()
                .to_string()
                .contains("newer")
        );
        assert!(read(&FORMAT_1.replace("data", "../x")).is_err());
    }
}
