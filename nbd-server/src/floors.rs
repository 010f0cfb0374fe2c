//! Keeps imports from pointing upwards. `docs/internals/architecture.md` shows the floors.

use std::path::{Path, PathBuf};

/// The floors that both programs and the tools share, from the ground up.
const SHARED: [&str; 6] = ["host", "config", "tls", "nbd", "admin", "node"];
/// The floors of `repld`. `witness` stands beside them.
const REPLD: [&str; 5] = ["channel", "reactor", "startup", "restart", "control"];
/// The modules of `control` that every part may import.
const CONTROL_GROUND: [&str; 3] = ["common", "packets", "runtime"];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("src")
}

/// Returns the module path and the text of each file below `dir`, without tests and comments.
fn sources(dir: &Path) -> Vec<(Vec<String>, String)> {
    let mut all = Vec::new();
    for path in std::fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().path())
    {
        let module = path.strip_prefix(root()).unwrap().with_extension("");
        let module = Vec::from_iter(module.iter().map(|name| name.display().to_string()));
        if module.last().unwrap().starts_with("test") {
            continue;
        }
        if path.is_dir() {
            all.extend(sources(&path));
            continue;
        }
        let text = std::fs::read_to_string(&path).unwrap();
        let code = text
            .lines()
            .take_while(|line| !line.ends_with("mod tests {"));
        // A released path needs its re-export.
        let is_exempt =
            |line: &str| line.starts_with("//") || line.starts_with("pub use crate::compat::");
        all.push((
            module,
            code.filter(|line| !is_exempt(line.trim())).collect(),
        ));
    }
    all
}

/// Returns the names that follow `prefix`, alone or in braces.
fn names_after<'a>(text: &'a str, prefix: &'a str) -> impl Iterator<Item = &'a str> {
    let lists = text
        .split(prefix)
        .skip(1)
        .flat_map(|rest| match rest.strip_prefix('{') {
            Some(list) => Vec::from_iter(list.split('}').next().unwrap().split(',')),
            None => vec![rest],
        });
    let words = lists.filter_map(|rest| {
        rest.trim()
            .split(|c: char| !c.is_alphanumeric() && c != '_')
            .next()
    });
    words.filter(|word| !word.is_empty())
}

#[test]
fn each_floor_imports_only_from_lower_ones() {
    for (module, text) in sources(&root()) {
        let own = module[0].as_str();
        let stack = match own {
            "witness" => [&SHARED[..], &["witness"]].concat(),
            "compat" | "internal" | "lib" | "floors" | "main" | "backing_files" | "bin" => continue,
            _ => [&SHARED[..], &REPLD].concat(),
        };
        let floor = stack.iter().position(|name| *name == own);
        let allowed = &stack[..=floor.unwrap_or_else(|| panic!("{own} has no floor"))];
        for name in names_after(&text, "crate::") {
            assert!(allowed.contains(&name), "{module:?} imports {name}");
        }
    }
}

#[test]
fn no_part_of_the_control_thread_imports_another() {
    for (module, text) in sources(&root().join("control")) {
        let own = module[1].as_str();
        let mut names = Vec::from_iter(names_after(&text, "crate::control::"));
        names.extend(names_after(&text, "super::").filter(|_| module.len() == 2));
        let is_allowed = |name: &str| {
            name == own || CONTROL_GROUND.contains(&name) || name.starts_with(char::is_uppercase)
        };
        for name in names.into_iter().filter(|_| own != "daemon") {
            assert!(is_allowed(name), "{module:?} imports {name}");
        }
    }
}
