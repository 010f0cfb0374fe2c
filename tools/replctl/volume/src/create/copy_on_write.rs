//! Warns of a node's files on file systems that never overwrite a block in place.

use std::collections::BTreeMap;
use std::path::PathBuf;

use repl_base::nodes::on_disk;
use repl_base::system::mounts;
use repl_cluster::admin::Code;
use repl_cluster::admin::Problem;
use repl_cluster::config::{Config, Node, NodeRole};
use repl_cluster::host::mount_table::Mount;

/// `nodatacow` is no remedy on btrfs, whose trees still multiply the writes.
const KINDS: [&str; 5] = ["btrfs", "zfs", "bcachefs", "nilfs2", "f2fs"];

/// Returns one warning for each such file system. The files need not exist yet.
pub fn problems(config: &Config, node: &Node) -> Vec<Problem> {
    // A witness writes only its votes.
    if node.role != NodeRole::Data {
        return Vec::new();
    }
    let mut paths = vec![node.data_dir.clone(), node.journal_path()];
    paths.extend(
        on_disk::stores(config, node)
            .into_iter()
            .map(|(path, _)| path),
    );
    paths.extend(config.undo_file(node).map(|undo| undo.path));
    let paths = Vec::from_iter(
        paths
            .iter()
            .map(|path| repl_cluster::node::mounts::real(path)),
    );
    match mounts::read() {
        Ok(table) => judge(&table, &paths),
        Err(why) => vec![Problem::unchecked("the kinds of the file systems", why)],
    }
}

fn judge(table: &[Mount], paths: &[PathBuf]) -> Vec<Problem> {
    let mut found = BTreeMap::<_, Vec<&PathBuf>>::new();
    for path in paths {
        if let Some(mount) = mounts::holding(table, path).filter(|m| KINDS.contains(&&*m.kind)) {
            let named = found.entry((mount.id, &mount.kind)).or_default();
            if !named.iter().any(|dir| path.starts_with(dir)) {
                named.push(path);
            }
        }
    }
    let warning = |((_, kind), paths): ((u64, &String), Vec<&PathBuf>)| {
        let paths = Vec::from_iter(paths.iter().map(|path| path.to_string_lossy())).join(", ");
        let seen = format!(
            "{kind} is a copy-on-write file system, which multiplies the disk's writes, and fails \
             even overwrites when it is full"
        );
        let remedy =
            format!("move {paths} to ext4 or XFS; replctl explain file-system has the steps");
        Problem::warning(Code::FileSystem, seen).fix(remedy)
    };
    found.into_iter().map(warning).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_copy_on_write_file_system_is_named_once_with_its_files() {
        let table = repl_cluster::host::mount_table::parse(
            "1 0 0:1 / / rw - btrfs /dev/sda rw,nodatacow\n\
             2 1 0:2 / /dev rw - devtmpfs dev rw\n\
             3 1 8:16 / /good rw - ext4 /dev/sdb rw\n\
             4 3 0:3 / /good/a\\040b rw - zfs pool rw\n",
        );
        let of = |paths: &[&str]| judge(&table, &Vec::from_iter(paths.iter().map(PathBuf::from)));
        assert!(of(&["/good", "/good/journal", "/dev/sdc"]).is_empty());
        let found = of(&["/d", "/d/journal", "/good", "/good/a b/db", "/undo"]);
        assert_eq!(found.len(), 2);
        repl_testing::assert_contains(&found[0].to_string(), &["btrfs is", "move /d, /undo to"]);
        repl_testing::assert_contains(&found[1].to_string(), &["zfs is", "move /good/a b/db to"]);
    }
}
