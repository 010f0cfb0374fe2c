//! Keeps imports from pointing upwards. `docs/internals/architecture.md` shows the floors.

mod imports;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// The floors of the crate `repl-cluster`, from the ground up.
const CLUSTER: [&str; 9] = [
    "host",
    "config",
    "tls",
    "nbd_client",
    "admin",
    "node",
    "startup",
    "restart",
    "witness",
];
/// The floors of the crate `data-path`.
const DATA_PATH: [&str; 4] = ["host", "tls", "channel", "reactor"];
/// The modules of `control` that every part may import.
const CONTROL_GROUND: [&str; 3] = ["common", "packets", "runtime"];

#[test]
fn each_floor_imports_only_from_lower_ones() {
    for (dir, floors) in [("cluster", &CLUSTER[..]), ("data-path", &DATA_PATH)] {
        let floor = |name: &imports::Name| {
            let name = match (&*name[0], name.get(1).map(String::as_str)) {
                ("manager", Some("verdict")) => "admin",
                ("manager", Some(name)) | (name, _) => name,
            };
            floors.iter().position(|own| *own == name).expect(name)
        };
        for (from, to) in &imports::of_crate(&inner(dir)) {
            assert!(floor(to) <= floor(from), "{from:?} imports {to:?}");
        }
    }
}

fn inner(dir: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(dir)
}

#[test]
fn no_part_of_the_control_thread_imports_another() {
    for (from, to) in imports::between_children(&imports::all(), &["control"]) {
        let is_shared = CONTROL_GROUND.contains(&to.as_str()) || to.starts_with(char::is_uppercase);
        assert!(from == "daemon" || is_shared, "{from} imports {to}");
    }
}

#[test]
fn the_modules_of_a_directory_form_no_circle() {
    for dir in [".", "cluster", "data-path", "nbd"] {
        assert_no_circle(&imports::of_crate(&inner(dir)));
    }
}

fn assert_no_circle(all: &[(imports::Name, imports::Name)]) {
    let parents = all.iter().map(|(from, _)| &from[..from.len() - 1]);
    for parent in BTreeSet::from_iter(parents.filter(|parent| !parent.is_empty())) {
        let parent = Vec::from_iter(parent.iter().map(String::as_str));
        let circles = imports::in_circles(imports::between_children(all, &parent));
        assert_eq!(circles, [], "in {parent:?}");
    }
}
