//! Reads the imports of the crate that includes this file, as text. `tools` includes it too.

use std::path::Path;

/// The path of a module or an item, from the root of the crate.
pub(super) type Name = Vec<String>;

/// Returns each module with each name that it takes from the crate, without tests and comments.
pub(super) fn all() -> Vec<(Name, Name)> {
    of_crate(Path::new(env!("CARGO_MANIFEST_DIR")))
}

/// Like [`all`], for the crate in `dir`.
pub(super) fn of_crate(dir: &Path) -> Vec<(Name, Name)> {
    let mut all = Vec::new();
    read(&dir.join("src"), &[], &mut all);
    assert!(!all.is_empty(), "no imports were found in {dir:?}");
    all
}

fn read(dir: &Path, parent: &[String], all: &mut Vec<(Name, Name)>) {
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let stem = path.file_stem().unwrap().display().to_string();
        if stem.starts_with("test")
            || ["lib", "main", "bin", "floors", "fixtures"].contains(&stem.as_str())
        {
            continue;
        }
        let mut module = parent.to_vec();
        module.extend(Some(stem).filter(|stem| stem != "mod"));
        if path.is_dir() {
            read(&path, &module, all);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let names = names_in(&std::fs::read_to_string(&path).unwrap(), &module);
            all.extend(names.into_iter().map(|name| (module.clone(), name)));
        }
    }
}

/// Returns the paths in the text of `module` that begin with `crate` or `super`.
fn names_in(text: &str, module: &[String]) -> Vec<Name> {
    let lines = text.lines().map(str::trim);
    let code = lines
        .take_while(|line| !line.ends_with("mod tests {"))
        .filter(|line| !line.starts_with("//"));
    let code = Vec::from_iter(code).join(" ").replace("pub(in ", "pub(in_");
    let (mut names, mut rest) = (Vec::new(), code.as_str());
    while let Some(at) = rest.find(|c: char| c.is_alphabetic()) {
        rest = &rest[at..];
        if rest.starts_with("crate::") || rest.starts_with("super::") {
            expand(&mut rest, module.to_vec(), &mut names);
        } else {
            rest = rest.trim_start_matches(is_in_word);
        }
    }
    names
}

fn is_in_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// Consumes one path with its nested lists, such as `a::{b, c::{d, e}}`.
fn expand(rest: &mut &str, mut name: Name, names: &mut Vec<Name>) {
    loop {
        if rest.starts_with('{') {
            while !rest.starts_with('}') {
                *rest = rest[1..].trim_start();
                if !rest.starts_with('}') {
                    expand(rest, name.clone(), names);
                    *rest = &rest[rest.find([',', '}']).unwrap()..];
                }
            }
            *rest = &rest[1..];
            return;
        }
        let (word, after) = rest.split_at(rest.find(|c| !is_in_word(c)).unwrap());
        match word {
            "crate" => name.clear(),
            "super" => drop(name.pop()),
            "self" | "" => {}
            _ => name.push(word.to_owned()),
        }
        *rest = after.strip_prefix("::").unwrap_or(after);
        if rest.len() == after.len() {
            return names.push(name);
        }
    }
}

/// Returns the imports between different children of `parent`.
pub(super) fn between_children(all: &[(Name, Name)], parent: &[&str]) -> Vec<(String, String)> {
    let child = |name: &Name| {
        let child = name.get(parent.len())?;
        (name[..parent.len()] == *parent).then(|| child.clone())
    };
    let pairs = all.iter().filter_map(|(a, b)| child(a).zip(child(b)));
    let mut pairs = Vec::from_iter(pairs.filter(|(from, to)| from != to));
    pairs.sort();
    pairs.dedup();
    pairs
}

/// Keeps only the imports that lie on a circle, or between two circles.
pub(super) fn in_circles(mut pairs: Vec<(String, String)>) -> Vec<(String, String)> {
    loop {
        let before = pairs.clone();
        pairs.retain(|(from, to)| {
            before.iter().any(|(_, b)| b == from) && before.iter().any(|(a, _)| a == to)
        });
        if pairs.len() == before.len() {
            return pairs;
        }
    }
}

#[test]
fn a_circle_is_found_through_nested_lists_and_relative_paths() {
    let mut all = Vec::new();
    for (own, text) in [
        ("a", "use crate::{x::Y, top::{d as e, b::{self, C},},\n};"),
        ("b", "fn f() { super::a::g::<u8>(); }\n// crate::top::d\n"),
        (
            "d",
            "pub(in crate::top::a) fn f() {}\nmod tests {\nuse crate::top::a;",
        ),
    ] {
        let module = vec!["top".to_owned(), own.to_owned()];
        let names = names_in(text, &module).into_iter();
        all.extend(names.map(|name| (module.clone(), name)));
    }
    let pair = |from: &str, to: &str| (from.to_owned(), to.to_owned());
    let pairs = between_children(&all, &["top"]);
    assert_eq!(pairs, [pair("a", "b"), pair("a", "d"), pair("b", "a")]);
    assert_eq!(in_circles(pairs), [pair("a", "b"), pair("b", "a")]);
}
