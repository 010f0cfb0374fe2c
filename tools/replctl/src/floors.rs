//! Orders the modules within each crate of the tools. Cargo orders the crates.

#[path = "../../../nbd-server/src/floors/imports.rs"]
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
    assert_eq!(
        imports::between_children(&imports_of("../manager/protect"), &[]),
        []
    );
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
        ("../manager/failover", &[]),
        ("../fence", &[]),
        ("../manager/operate", &[]),
        ("../manager/service", &[]),
        ("../manager/service-check", &[]),
        ("volume", &[]),
    ];
    for (dir, parent) in places {
        let pairs = imports::between_children(&imports_of(dir), parent);
        assert_eq!(imports::in_circles(pairs), [], "in {dir} {parent:?}");
    }
}

/// Returns the lines before the unit tests, of each file of the product below `dir`.
fn product_lines(dir: &Path) -> Vec<String> {
    let mut lines = Vec::new();
    for entry in dir.read_dir().unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_stem().unwrap().to_str().unwrap();
        if name.starts_with("test") || ["demo", "floors", "io_trace", "page"].contains(&name) {
        } else if path.is_dir() {
            lines.extend(product_lines(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = std::fs::read_to_string(&path).unwrap();
            let product = text
                .lines()
                .take_while(|line| !line.ends_with("mod tests {"));
            lines.extend(product.map(|line| format!("{}: {line}", path.display())));
        }
    }
    lines
}

#[test]
fn no_file_is_read_without_a_limit() {
    let tools = &Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut lines = [
        product_lines(tools),
        product_lines(&tools.join("../nbd-server")),
    ]
    .concat();
    lines.retain(|line| line.contains("fs::read(") || line.contains("fs::read_to_string"));
    assert!(lines.is_empty(), "use the module bounded: {lines:#?}");
}
