//! Orders the modules within each crate of the tools. Cargo orders the crates.

#[path = "../../nbd-server/src/floors/imports.rs"]
mod imports;

use std::path::Path;

fn imports_of(dir: &str) -> Vec<(imports::Name, imports::Name)> {
    imports::of_crate(&Path::new(env!("CARGO_MANIFEST_DIR")).join(dir))
}

#[test]
fn no_verb_imports_another_or_the_command_line() {
    let own = imports::all();
    assert_eq!(imports::between_children(&own, &["verbs"]), []);
    assert!(
        !own.iter()
            .any(|(from, to)| from[0] == "verbs" && to[0] == "cli")
    );
    assert_eq!(imports::between_children(&imports_of("protect"), &[]), []);
}

#[test]
fn the_modules_of_a_crate_form_no_circle() {
    let places: [(&str, &[&str]); 13] = [
        (".", &["cli"]),
        ("base", &[]),
        ("base", &["nodes"]),
        ("base", &["procedure"]),
        ("base", &["system"]),
        ("base", &["ui"]),
        ("check", &[]),
        ("failover", &[]),
        ("fence", &[]),
        ("operate", &[]),
        ("service", &[]),
        ("service-check", &[]),
        ("volume", &[]),
    ];
    for (dir, parent) in places {
        let pairs = imports::between_children(&imports_of(dir), parent);
        assert_eq!(imports::in_circles(pairs), [], "in {dir} {parent:?}");
    }
}
