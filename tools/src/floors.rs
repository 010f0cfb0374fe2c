//! Keeps imports from pointing upwards. `docs/internals/architecture.md` shows the floors.

#[path = "../../nbd-server/src/floors/imports.rs"]
mod imports;

/// The floors, from the ground up. The two programs stand beside each other.
const FLOORS: [&[&str]; 10] = [
    &["text"],
    &["failure", "Failure"],
    &["ui"],
    &["procedure"],
    &["system"],
    &["nodes"],
    &["volume"],
    &["service"],
    &["verbs"],
    &["cli", "fence"],
];

#[test]
fn each_floor_imports_only_from_lower_ones() {
    let floor = |name: &str| {
        let found = FLOORS.iter().position(|floor| floor.contains(&name));
        found.unwrap_or_else(|| panic!("{name} has no floor"))
    };
    for (from, to) in imports::all() {
        assert!(
            from[0] == to[0] || floor(&to[0]) < floor(&from[0]),
            "{from:?} imports {to:?}"
        );
    }
}

#[test]
fn no_verb_imports_another() {
    assert_eq!(imports::between_children(&imports::all(), &["verbs"]), []);
}

#[test]
fn the_modules_of_a_floor_form_no_circle() {
    let all = imports::all();
    for floor in FLOORS.concat() {
        let circles = imports::in_circles(imports::between_children(&all, &[floor]));
        assert_eq!(circles, [], "in {floor}");
    }
}
