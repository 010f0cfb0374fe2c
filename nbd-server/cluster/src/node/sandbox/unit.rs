//! Reads the `[Service]` section of a systemd unit together with its drop-ins; see systemd.unit(5).
//!
//! The files are read directly, so the result is what the next boot uses, and systemd need not run.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::host::lossy;

/// systemd's search path for units, highest priority first.
const SEARCH_PATH: [&str; 8] = [
    "/etc/systemd/system.control",
    "/run/systemd/system.control",
    "/etc/systemd/system",
    "/run/systemd/system",
    "/run/systemd/generator",
    "/usr/local/lib/systemd/system",
    "/usr/lib/systemd/system",
    "/lib/systemd/system",
];

/// Returns the directories with unit files. `SYSTEMD_UNIT_PATH` has the same effect as for systemd.
pub(crate) fn search_path() -> Vec<PathBuf> {
    let usual = SEARCH_PATH.map(PathBuf::from);
    let own = std::env::var("SYSTEMD_UNIT_PATH").unwrap_or_default();
    let dirs = own.split(':').filter(|dir| !dir.is_empty());
    let mut dirs: Vec<_> = dirs.map(PathBuf::from).collect();
    if own.is_empty() || own.ends_with(':') {
        dirs.extend(usual);
    }
    dirs
}

/// Returns the names that the file of a unit can have: its own, and then that of its template.
pub(crate) fn file_names(unit: &str) -> Vec<String> {
    let template = unit.split_once('@').zip(unit.rsplit_once('.'));
    let template = template.map(|((stem, _), (_, kind))| format!("{stem}@.{kind}"));
    Vec::from_iter(std::iter::once(unit.to_owned()).chain(template))
}

/// The assignments of one service, in the order in which they apply.
#[derive(Debug)]
pub(crate) struct Unit {
    settings: Vec<(String, String)>,
}

impl Unit {
    /// Loads the unit and its drop-ins. Returns `None` if the unit is not installed.
    pub(crate) fn load(dirs: &[PathBuf], unit: &str) -> Option<Self> {
        let names = file_names(unit);
        let stem = unit.strip_suffix(".service")?;
        let instance = stem.split_once('@').map_or("", |(_, instance)| instance);
        let places = |name| dirs.iter().map(move |dir| dir.join(name));
        let main = names.iter().flat_map(places).find(|f| f.exists())?;
        // Drop-ins apply in the order of their file names. The first file with a name hides others.
        let mut drop_ins = BTreeMap::new();
        for dir in dirs {
            for name in names.iter().map(String::as_str).chain(["service"]) {
                let files = std::fs::read_dir(dir.join(format!("{name}.d")));
                for file in files.into_iter().flatten().flatten() {
                    if file.path().extension().is_some_and(|end| end == "conf") {
                        drop_ins.entry(file.file_name()).or_insert(file.path());
                    }
                }
            }
        }
        let files = [main].into_iter().chain(drop_ins.into_values());
        let settings = files.flat_map(|file| service_section(&file));
        let settings = settings.map(|(key, value)| (key, expand(&value, instance)));
        Some(Self {
            settings: settings.collect(),
        })
    }

    /// Returns the last value of a setting, or an empty string if it is not set.
    pub(super) fn value(&self, key: &str) -> &str {
        let last = self.settings.iter().rfind(|(name, _)| name == key);
        last.map_or("", |(_, value)| value)
    }

    /// Whether a boolean setting is on.
    pub(super) fn is_on(&self, key: &str) -> bool {
        let value = self.value(key).to_ascii_lowercase();
        ["1", "yes", "y", "true", "t", "on"].contains(&value.as_str())
    }

    /// Returns the words of a list setting. Assignments accumulate, and an empty one resets the
    /// list.
    pub(crate) fn list(&self, key: &str) -> Vec<String> {
        let mut list = Vec::new();
        for (_, value) in self.settings.iter().filter(|(name, _)| name == key) {
            if value.is_empty() {
                list.clear();
            }
            // Like systemd, this keeps the words before a quote that is not closed.
            list.extend(shlex::Shlex::new(value));
        }
        list
    }
}

fn service_section(file: &Path) -> Vec<(String, String)> {
    let text = lossy::read(file).unwrap_or_default();
    let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
    let lines: Vec<_> = lines.filter(|l| !l.starts_with(['#', ';'])).collect();
    let mut settings = Vec::new();
    let mut in_service = false;
    for line in lines.join("\n").replace("\\\n", " ").lines() {
        if line.starts_with('[') {
            in_service = line == "[Service]";
        } else if in_service && let Some((key, value)) = line.split_once('=') {
            settings.push((key.trim().to_owned(), value.trim().to_owned()));
        }
    }
    settings
}

/// Replaces the specifiers that are useful in paths.
fn expand(value: &str, instance: &str) -> String {
    let specifiers = [
        ("%i", instance),
        ("%I", &instance.replace('-', "/")),
        ("%t", "/run"),
        ("%S", "/var/lib"),
        ("%E", "/etc"),
    ];
    let replace = |part: &str| {
        let replace = |text: String, (from, to): &(&str, &str)| text.replace(from, to);
        specifiers.iter().fold(part.to_owned(), replace)
    };
    value.split("%%").map(replace).collect::<Vec<_>>().join("%")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn specifiers_are_read_as_in_systemd() {
        assert_eq!(
            expand("%i %I %t %S %E %%i", "a-b"),
            "a-b a/b /run /var/lib /etc %i"
        );
    }

    #[test]
    fn the_instance_s_unit_and_the_first_drop_in_of_a_name_hide_the_others() {
        let root = tempfile::tempdir().unwrap();
        for (file, text) in [
            ("etc/repld@.service", "[Service]\nA=template"),
            (
                "lib/repld@pbx.service",
                "\u{feff}[Service]\nA = 'own \"a'\t\"b c\" 'open\n[Install]\nA=section",
            ),
            (
                "etc/repld@.service.d/2.conf",
                "[Service]\nA=etc\\\n; comment\ncontinued",
            ),
            ("lib/repld@.service.d/2.conf", "[Service]\nA=hidden"),
            ("lib/service.d/1.conf", "[Service]\nA=earlier"),
        ] {
            let file = root.path().join(file);
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(file, text).unwrap();
        }
        let unit = Unit::load(
            &["etc", "lib"].map(|dir| root.path().join(dir)),
            "repld@pbx.service",
        )
        .unwrap();
        assert_eq!(
            unit.list("A"),
            ["own \"a", "b c", "earlier", "etc", "continued"]
        );
    }
}
