//! Warns if only some of the places that hold a node's data or keys are on encrypted disks.

use std::path::{Path, PathBuf};

use repl_base::nodes::on_disk;
use repl_base::system::paths::text_or_empty;
use repl_base::ui::explain::Code;
use repl_cluster::admin::Problem;
use repl_cluster::config::{Config, Node};
use repl_cluster::host::mount_table;
use repl_cluster::node::mounts;

use crate::block_stack::{Medium, Stacks};
use crate::host::{Host, Outcome, is_data_node};

/// A file, directory or device that can hold the volumes' data or a key.
struct Place {
    name: String,
    media: Vec<Medium>,
}

impl Place {
    fn new(stacks: &Stacks, what: &str, path: &Path) -> Self {
        Self {
            name: format!("{what} {}", path.display()),
            media: stacks.media(path),
        }
    }
}

fn stacks() -> Result<Stacks, Problem> {
    Ok(Stacks {
        sys: "/sys".into(),
        mounts: mount_table::read().map_err(|why| Problem::unchecked("the mount table", why))?,
    })
}

/// Returns no outcome if none of the node's files is encrypted.
pub(super) fn check(host: &Host<'_>) -> Result<Vec<Outcome>, Problem> {
    // A kernel without swap lacks the file.
    let swaps = text_or_empty("/proc/swaps");
    let swaps = swaps.map_err(|why| Problem::unchecked("the swap space", why))?;
    let outcome = judge(host.config, host.node, &stacks()?, &swaps);
    Ok(Vec::from_iter(outcome))
}

/// Whether `dir` is encrypted, but its copy on a volume would reach an unencrypted disk here.
pub fn loses_encryption(config: &Config, node: &Node, dir: &Path) -> Result<bool, Problem> {
    let stacks = stacks()?;
    Ok(stacks.media(dir).contains(&Medium::Encrypted)
        && names(&own_files(config, node, &stacks), Medium::Plain).is_some())
}

fn judge(config: &Config, node: &Node, stacks: &Stacks, swaps: &str) -> Option<Outcome> {
    let mut places = own_files(config, node, stacks);
    names(&places, Medium::Encrypted)?;
    let swaps = swaps.lines().skip(1);
    let swaps = swaps.filter_map(|line| line.split_whitespace().next());
    places.extend(swaps.map(|path| Place::new(stacks, "swap", &mount_table::unescape(path))));
    if is_data_node(node) {
        places.extend(originals(config, stacks));
    }
    let unknown = names(&places, Medium::Unknown);
    let unknown = unknown.map(|names| format!("; could not examine {names}"));
    let unknown = unknown.unwrap_or_default();
    Some(match names(&places, Medium::Plain) {
        Some(plain) => {
            let seen = "only a part of this node is encrypted, so a stolen disk can reveal its \
                        data";
            let remedy = format!("encrypt or erase {plain}{unknown}");
            Err(Problem::warning(Code::PartlyEncrypted, seen).fix(remedy))
        }
        None => Ok(format!(
            "found no data, key or swap on an unencrypted disk{unknown}"
        )),
    })
}

/// Lists the places that are at least partly on `medium`, if there are any.
fn names(places: &[Place], medium: Medium) -> Option<String> {
    let such = places.iter().filter(|place| place.media.contains(&medium));
    let names: Vec<_> = such.map(|place| place.name.as_str()).collect();
    (!names.is_empty()).then(|| names.join(", "))
}

fn own_files(config: &Config, node: &Node, stacks: &Stacks) -> Vec<Place> {
    let mut files = Vec::new();
    if is_data_node(node) {
        files.push(("journal", node.journal_path()));
        files.push(("stage", node.stage_path()));
        files.push(("sums", node.sums_path()));
        files.extend(config.undo_file(node).map(|undo| ("undo", undo.path)));
        for (path, _) in on_disk::stores(config, node) {
            files.push(("store", path));
        }
    }
    let secret = Some(config.secret_file(&node.name)).filter(|file| file.exists());
    files.extend(secret.map(|file| ("secret", file)));
    files.extend(config.tls.files(&node.name).map(|tls| ("key", tls.key)));

    let mut places = vec![Place::new(stacks, "data_dir", &node.data_dir)];
    for (what, path) in files {
        let place = Place::new(stacks, what, &path);
        // The directory stands for its files, unless a link or a mount puts one elsewhere.
        if !path.starts_with(&node.data_dir) || place.media != places[0].media {
            places.push(place);
        }
    }
    places
}

/// Returns the local directories that `replctl protect` has copied to a volume, unless they are
/// empty.
fn originals(config: &Config, stacks: &Stacks) -> Vec<Place> {
    let volumes = || config.service.iter().flat_map(|service| &service.mounts);
    let table = mount_table::parse(&stacks.mounts);
    let points: Vec<_> = volumes().map(|v| mounts::real(&v.point)).collect();
    let is_volume = |device: &str| {
        let mut all = table.iter();
        all.any(|mount| mount.device == device && points.contains(&mount.point))
    };
    // While the service runs here, the volumes' mounts hide the originals.
    let lines: Vec<_> = stacks.mounts.lines().collect();
    let local = table.iter().filter(|mount| !is_volume(&mount.device));
    let local: Vec<_> = local.map(|mount| lines[mount.line]).collect();
    let local = Stacks {
        sys: stacks.sys.clone(),
        mounts: local.join("\n"),
    };
    let original = |dir: &PathBuf| {
        let mut place = Place::new(&local, "the original", dir);
        let is_hidden = mount_table::holding(&stacks.mounts, &mounts::real(dir))
            .is_some_and(|mount| is_volume(&mount.device));
        match dir.read_dir().map(|mut files| files.next()) {
            _ if !place.media.contains(&Medium::Plain) => {}
            Ok(Some(_)) if !is_hidden => {}
            Ok(None) if !is_hidden => return None,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return None,
            _ => place.media = vec![Medium::Unknown],
        }
        Some(place)
    };
    let directories = volumes().flat_map(|volume| &volume.directories);
    directories.filter_map(original).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use repl_cluster::manager::config::service::{ServiceConfig, VolumeMount};

    use super::*;
    use repl_testing::Site;

    const CLEAN: &str = "found no data, key or swap on an unencrypted disk";

    /// Returns a node and its host, with LUKS below one path of the site.
    fn encrypted(name: &str) -> (Site, Stacks) {
        let mut site = Site::new("a");
        site.config.tls.secret = Some(site.path("secret").display().to_string());
        let mut stacks = Stacks::sample(site.path("sys"));
        stacks.mount("luks", "ext4", &site.path(name));
        (site, stacks)
    }

    /// Returns the text of a passed check, or the places in a warning, with relative paths.
    fn outcome(site: &Site, stacks: &Stacks, swap: &str) -> Result<String, String> {
        let swaps = format!("Filename\tType\n{swap}");
        let finding = judge(&site.config, site.node(), stacks, &swaps).unwrap();
        let relative = |text: &str| text.replace(site.path("").to_str().unwrap(), "");
        match finding {
            Ok(text) => Ok(relative(&text)),
            Err(problem) => Err(relative(
                problem.to_string().split_once("erase ").unwrap().1,
            )),
        }
    }

    #[test]
    fn a_node_without_an_encrypted_file_gets_no_line() {
        let (site, stacks) = encrypted("other");
        assert!(judge(&site.config, site.node(), &stacks, "Filename\n/dev/luks").is_none());
    }

    #[test]
    fn an_encrypted_store_alone_is_not_enough() {
        let (site, stacks) = encrypted("a/db.img");
        assert_eq!(outcome(&site, &stacks, ""), Err("data_dir a".into()));
    }

    #[test]
    fn each_file_outside_the_encrypted_directory_is_named() {
        let (site, stacks) = encrypted("a");
        assert_eq!(outcome(&site, &stacks, ""), Ok(CLEAN.into()));
        fs::write(site.path("secret"), "").unwrap();
        for name in ["a/journal", "a/stage", "a/sums", "a/db.img"] {
            std::os::unix::fs::symlink("/dev/plain1", site.path(name)).unwrap();
        }
        let all = "journal a/journal, stage a/stage, sums a/sums, store a/db.img, secret secret";
        assert_eq!(outcome(&site, &stacks, ""), Err(all.into()));
    }

    #[test]
    fn only_unencrypted_swap_is_named() {
        let (site, stacks) = encrypted("a");
        let swaps = "/dev/luks partition\n/swap\\040file\tfile\n";
        assert_eq!(
            outcome(&site, &stacks, swaps),
            Err("swap /swap file".into())
        );
    }

    #[test]
    fn an_original_directory_counts_while_it_has_files_on_a_plain_disk() {
        let (mut site, mut stacks) = encrypted("a");
        let directories = ["spool", "a/safe", "missing"].map(|name| site.path(name));
        site.config.service = Some(ServiceConfig {
            mounts: vec![VolumeMount {
                volume: "db".into(),
                point: site.path("srv"),
                directories: directories.to_vec(),
            }],
            ..ServiceConfig::default()
        });
        fs::create_dir(site.path("spool")).unwrap();
        fs::create_dir_all(site.path("a/safe/voicemail")).unwrap();
        assert_eq!(outcome(&site, &stacks, ""), Ok(CLEAN.into()));
        fs::write(site.path("spool/voicemail"), "").unwrap();
        assert_eq!(
            outcome(&site, &stacks, ""),
            Err("the original spool".into())
        );
        for name in ["srv", "spool", "a/safe"] {
            stacks.mount("43:0", "ext4", &site.path(name));
        }
        let hidden = format!("{CLEAN}; could not examine the original spool");
        assert_eq!(outcome(&site, &stacks, ""), Ok(hidden));
    }
}
