//! Edits the lists `carry`, `compare` and `local` of `[service]`.

use std::path::{Path, PathBuf};

use repl_base::Failure;
use repl_base::system::mounts;
use repl_cluster::manager::config::service::{ServiceConfig, has_host_identity};
use toml_edit::{Array, DocumentMut};

use super::carry::{self, proposal};
use super::class::{is_below, is_job, is_of_one_host};
use super::footprint::named::way_to;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum List {
    Carry,
    Compare,
    Local,
}

/// Returns a path as the lists have it: absolute, and without links above its last name.
pub fn plain(path: &Path) -> Result<PathBuf, Failure> {
    let full = std::path::absolute(path)
        .ok()
        .filter(|path| path.to_str().is_some());
    let full = full.ok_or_else(|| Failure::Usage(format!("{path:?} is not a path in UTF-8")))?;
    let (dir, name) = full
        .parent()
        .zip(full.file_name())
        .unwrap_or((&full, "".as_ref()));
    Ok(mounts::real(&mounts::read().map_err(Failure::Failed)?, dir)
        .join(name)
        .components()
        .collect())
}

/// Completes the paths that root has named with all that a certificate needs for its renewal.
pub fn to_carry(named: &[PathBuf]) -> Result<Vec<PathBuf>, Failure> {
    let (table, mut paths) = (mounts::read().map_err(Failure::Failed)?, Vec::new());
    for path in named {
        let is_foreign =
            |link: &&PathBuf| repl_base::system::anchor::obstacle(link).as_ref() == Some(link);
        let way = std::path::absolute(path)
            .ok()
            .and_then(|path| way_to(&table, path.parent()?));
        if let Some(link) = way.iter().flatten().find(is_foreign) {
            return Err(Failure::Usage(format!(
                "another account can change the link {link:?}: name its target"
            )));
        }
        let path = plain(path)?;
        if is_of_one_host(&path) && !has_host_identity(&path) {
            return Err(Failure::Usage(format!(
                "{path:?} has the host's own name, network or state, so it cannot be carried; replctl files compare reports a difference"
            )));
        }
        paths.extend(proposal::with_renewal(&path));
    }
    Ok(paths)
}

/// A missing path would remove the file from the other hosts. A job, or a path that `is_expected`,
/// may come later.
pub fn refuse_missing(
    named: &[PathBuf],
    is_expected: impl Fn(&PathBuf) -> bool,
) -> Result<(), Failure> {
    let exists = |path: &Path| {
        path.symlink_metadata()
            .is_ok_and(|file| file.is_file() || file.is_dir() || file.is_symlink())
    };
    match named
        .iter()
        .find(|path| !exists(path) && !is_job(path) && !is_expected(path))
    {
        Some(path) => Err(Failure::Usage(format!(
            "this host has no file or directory {path:?}: create or copy it first"
        ))),
        None => Ok(()),
    }
}

pub fn refuse_unreadable(paths: &[PathBuf]) -> Result<(), Failure> {
    carry::obstacles(paths)
        .pop()
        .map_or(Ok(()), |fault| Err(Failure::Failed(fault.text)))
}

/// Returns the service with these paths in one list, and in no other.
pub fn moved(
    service: &ServiceConfig,
    paths: &[PathBuf],
    target: List,
) -> Result<ServiceConfig, Failure> {
    let mut service = service.clone();
    for path in paths {
        for (list, entries) in [
            (List::Carry, &mut service.carry),
            (List::Compare, &mut service.compare),
            (List::Local, &mut service.local),
        ] {
            if list == target && is_below(path, &*entries) {
                continue;
            }
            entries.retain(|entry| !entry.starts_with(path));
            if list == target {
                entries.push(path.clone());
            } else if let Some(dir) = entries
                .iter()
                .find(|dir| list != List::Compare && path.starts_with(dir))
            {
                return Err(Failure::Usage(format!(
                    "{path:?} has the class of its directory {dir:?}: change that one"
                )));
            }
        }
    }
    Ok(service)
}

/// Writes the lists that differ between `old` and `new` into the text of a config. All else stays.
pub fn rewritten(text: &str, old: &ServiceConfig, new: &ServiceConfig) -> Result<String, Failure> {
    let lists = |service: &ServiceConfig| {
        let texts =
            |paths: &[PathBuf]| Vec::from_iter(paths.iter().map(|path| path.display().to_string()));
        [
            ("units", service.units.clone()),
            ("essential", service.essential.clone()),
            ("carry", texts(&service.carry)),
            ("compare", texts(&service.compare)),
            ("local", texts(&service.local)),
        ]
    };
    let unfit = || {
        Failure::Failed("cannot edit [service] in the config: change its lists yourself".to_owned())
    };
    let mut document = text.parse::<DocumentMut>().map_err(|_| unfit())?;
    let table = document
        .get_mut("service")
        .and_then(|item| item.as_table_mut())
        .ok_or_else(unfit)?;
    for ((key, entries), (_, before)) in lists(new).into_iter().zip(lists(old)) {
        if entries == before {
            continue;
        }
        let kept = table
            .get(key)
            .and_then(|item| item.as_array())
            .cloned()
            .unwrap_or_default();
        let mut array = Array::new();
        for entry in &entries {
            // An entry on a line of its own keeps the comment before it.
            let old = kept.iter().find(|old| old.as_str() == Some(entry));
            let prefix = old
                .and_then(|old| old.decor().prefix()?.as_str())
                .filter(|prefix| prefix.contains('\n'));
            array.push_formatted(
                toml_edit::Value::from(entry).decorated(prefix.unwrap_or("\n    "), ""),
            );
        }
        array.set_trailing_comma(true);
        array.set_trailing("\n");
        if ["units", "essential"].contains(&key) {
            array.fmt();
        }
        match entries.is_empty() {
            true => drop(table.remove(key)),
            false => table[key] = toml_edit::value(array),
        }
    }
    let edited = document.to_string().replace("\r\n", "\n");
    Ok(if text.contains("\r\n") {
        edited.replace('\n', "\r\n")
    } else {
        edited
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_changes_its_list_and_all_other_text_stays() {
        let text = "# ours\r\n[service]\r\nunits = ['a'] # why\r\nlocal = [\"/opt/a/x\"]\r\n\r\n[failover]\r\n";
        let old = ServiceConfig {
            local: vec!["/opt/a/x".into()],
            ..ServiceConfig::default()
        };
        let new = moved(&old, &["/opt/a".into(), "/opt/a/y".into()], List::Carry).unwrap();
        let expected = text.replace(
            "local = [\"/opt/a/x\"]",
            "carry = [\r\n    \"/opt/a\",\r\n]",
        );
        assert_eq!(rewritten(text, &old, &new).unwrap(), expected);
        assert_eq!(moved(&new, &new.carry, List::Carry).unwrap(), new);
        assert!(moved(&new, &["/opt/a/x".into()], List::Local).is_err());
    }
}
