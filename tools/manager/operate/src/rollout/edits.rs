//! Compares the texts of two configs.

use std::path::Path;

use repl_cluster::config::{Config, size};
use toml::Table;
use toml_edit::DocumentMut;

/// Lists the lines that only `old` has, and those that only `new` has, below their table's header.
pub(super) fn changed_lines(old: &str, new: &str) -> String {
    let (mut added, mut changes) = (lines(new), Vec::new());
    for line in lines(old) {
        match added.iter().position(|other| *other == line) {
            Some(at) => drop(added.remove(at)),
            None => changes.push(('-', line)),
        }
    }
    changes.extend(added.into_iter().map(|line| ('+', line)));
    changes.sort_by_key(|(_, (table, _))| *table);
    let (mut text, mut shown) = (String::new(), ("", 0));
    for (sign, (table, line)) in changes {
        if std::mem::replace(&mut shown, table) != table && line != table.0 {
            text += &format!("    {}\n", table.0);
        }
        text += &format!("  {sign} {line}\n");
    }
    text
}

/// Returns each line with its table's header, and the number of equal headers before that one.
fn lines(text: &str) -> Vec<((&str, usize), &str)> {
    let (mut table, mut found) = (("", 0), Vec::new());
    for line in text.lines().map(str::trim).filter(|line| !line.is_empty()) {
        if line.starts_with('[') {
            table = (
                line,
                found.iter().filter(|(_, earlier)| *earlier == line).count(),
            );
        }
        found.push((table, line));
    }
    found
}

/// Whether `new` differs from `old` only by the table that `backup --enable` adds, or by `[notify]`.
pub(super) fn only_adds(old: &str, new: &str) -> bool {
    let (Ok(old), Ok(mut new)) = (old.parse::<Table>(), new.parse::<Table>()) else {
        return false;
    };
    new.retain(|key, _| old.contains_key(key) || !["backup", "notify"].contains(&key));
    old == new
}

/// Whether two valid configs give node `name` the same settings. Its undo size may be in either place.
pub(super) fn are_same_for(file: &Path, name: &str, one: &str, other: &str) -> bool {
    let settings = |text: &str| {
        let (config, mut rest) = (Config::parse(file, text).ok()?, text.parse::<Table>().ok()?);
        rest.remove("undo");
        for node in rest.get_mut("node")?.as_array_mut()? {
            node.as_table_mut()?.remove("undo_size");
        }
        Some((config.undo_file(config.node(name).ok()?.1), rest))
    };
    settings(one).is_some_and(|one| Some(one) == settings(other))
}

/// `protect` gives a host with a smaller disk another `[undo] size`, and a change would destroy its
/// points. If `theirs` has such a size, returns `new` with it under the node, and `theirs` without it.
pub(super) fn keep_undo_size(
    file: &Path,
    name: &str,
    theirs: &str,
    runs: &str,
    new: &str,
) -> Option<(String, String)> {
    let bytes = |text| {
        let config = Config::parse(file, text).ok()?;
        Some(
            config
                .undo_file(config.node(name).ok()?.1)
                .map(|file| file.bytes),
        )
    };
    let own = bytes(theirs)?;
    if own == bytes(runs)? || bytes(runs)? != bytes(new)? {
        return None;
    }
    let mut document: DocumentMut = new.parse().ok()?;
    let mut nodes = document
        .get_mut("node")?
        .as_array_of_tables_mut()?
        .iter_mut();
    let node = nodes.find(|node| node.get("name").and_then(|name| name.as_str()) == Some(name))?;
    let size = own.map_or("none".to_owned(), size::format);
    if node.insert("undo_size", toml_edit::value(size)).is_some() {
        return None;
    }
    drop(nodes);
    let mut rest: Table = theirs.parse().ok()?;
    let mut undo = rest.remove("undo").unwrap_or(Table::new().into());
    if let Some(common) = runs.parse::<Table>().ok()?.get("undo") {
        undo.as_table_mut()?
            .insert("size".into(), common.get("size")?.clone());
        rest.insert("undo".into(), undo);
    }
    Some((document.to_string(), rest.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_counts_only_in_its_own_table() {
        let (old, new) = (
            "[[v]]\r\na = 1\r\n[[v]]\r\n",
            "[[v]]\n\n[[v]]\na = 1\n[w]\n",
        );
        assert_eq!(
            changed_lines(old, new),
            "    [[v]]\n  - a = 1\n    [[v]]\n  + a = 1\n  + [w]\n"
        );
    }

    #[test]
    fn a_host_with_carried_files_keeps_its_own_undo_size() {
        let node = |name, number| {
            format!(
                "[[node]]\nname = '{name}'\naddress = '10.0.0.{number}:7789'\n\
                 data_dir = '/var/lib/replicator/pbx'\nrun_dir = '/run/replicator/pbx'\n"
            )
        };
        let ours = format!(
            "resource = 'pbx'\n{}{}[[volume]]\nname = 'data'\nsize = '1GiB'\n[journal]\nsize = '16MiB'\n[undo]\nsize = '2GiB'\n\
             [service]\nmount = {{ data = '/srv/pbx' }}\nunits = ['a']\ncarry = ['/etc/odbc.ini']\n",
            node("a", 1),
            node("b", 2)
        );
        let (file, theirs) = (
            Path::new("/etc/replicator/pbx.toml"),
            ours.replace("2GiB", "32MiB"),
        );
        let (new, rest) = keep_undo_size(file, "b", &theirs, &ours, &ours).unwrap();
        let config = Config::parse(file, &new).unwrap();
        let sizes = Vec::from_iter(
            config
                .nodes
                .iter()
                .map(|node| config.undo_file(node).unwrap().bytes),
        );
        assert_eq!(sizes, [2 << 30, 32 << 20]);
        assert_eq!(rest.parse::<Table>(), ours.parse::<Table>());
    }

    #[test]
    fn a_changed_or_missing_value_is_no_addition() {
        assert!(only_adds("a.b = [1]", "a.b = [1]\n[backup]"));
        for old in ["a.b = [1]", "a.b = [1, 2]", "", "d = 1", "broken"] {
            assert!(!only_adds(old, "a.b = [2, 1]"));
        }
    }
}
