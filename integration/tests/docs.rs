//! Checks the pages against the sources. In `integration/drbd-tests.md`, every named test must
//! exist, every scenario named after a DRBD test must be listed, and the totals must be right.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Adds the names of all tests in the Rust files under `dir` to `names`.
fn tests(dir: &Path, names: &mut BTreeSet<String>) {
    for entry in fs::read_dir(dir).expect("a directory of the sources") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            tests(&path, names);
        } else if path.extension().is_some_and(|e| e == "rs") {
            let text = fs::read_to_string(&path).expect("a source file");
            let named = text.split("#[test]\n").skip(1).filter_map(|test| {
                let (name, _) = test.trim_start().strip_prefix("fn ")?.split_once('(')?;
                Some(name.to_owned())
            });
            names.extend(named);
            if path.ends_with("faults/main.rs") {
                // The fault tests have no attribute. This file lists each as `module::name,`.
                let listed = text.lines().filter_map(|line| {
                    let (_, name) = line.strip_suffix(',')?.split_once("::")?;
                    Some(name.to_owned())
                });
                names.extend(listed);
            }
        }
    }
}

#[test]
fn the_drbd_table_matches_the_sources() {
    let page = fs::read_to_string(root().join("integration/drbd-tests.md")).expect("the page");
    let mut known = BTreeSet::new();
    for dir in ["integration", "nbd-server", "replicator"] {
        tests(&root().join(dir), &mut known);
    }
    let mut totals = [[0; 4]; 3];
    let mut part = 0;
    let tables = page.find("\n## ").expect("sections");
    for line in page[tables..].lines() {
        part = match line {
            l if l.starts_with("## Endurance") => 1,
            "## Around DRBD" => 2,
            _ => part,
        };
        let Some((test, here)) = line
            .strip_prefix("| ")
            .and_then(|l| l.strip_suffix(" |"))
            .and_then(|l| l.split_once(" | "))
        else {
            continue;
        };
        if here == "here" {
            continue;
        }
        let class = match here {
            h if h.starts_with("does not apply: ") => 2,
            h if h.starts_with("not yet: ") => 3,
            _ => 1,
        };
        totals[part][0] += 1;
        totals[part][class] += 1;
        let own = test.replace('-', "_");
        assert!(
            !known.contains(&own) || here.contains(&format!("`{own}`")),
            "{test} has a scenario of its name and does not name it"
        );
        let mut named = 0;
        for name in here.split('`').skip(1).step_by(2) {
            if name.ends_with(".sh") {
                let script = root().join("integration/real").join(name);
                assert!(script.exists(), "{test}: {name}");
            } else if !known.contains(name) {
                assert!(!name.contains('_'), "{test}: there is no test {name}");
                continue;
            }
            named += 1;
        }
        assert!(
            class != 1 || named > 0 || here.contains("`cargo sim`"),
            "{test}"
        );
    }
    for (part, what) in ["functional (`tests`)", "endurance, random, proxy"]
        .into_iter()
        .enumerate()
    {
        let [all, maps, not, later] = totals[part];
        let row = format!("| {what} | {all} | {maps} | {not} | {later} |");
        assert!(page.contains(&row), "the sums are {row}");
    }
}

#[test]
fn the_source_files_named_in_the_docs_exist() {
    let roots = [
        "",
        "replicator/src",
        "nbd-server/src",
        "nbd-server/cluster/src",
        "nbd-server/witness/src",
        "nbd-server/cluster/servers/src",
        "nbd-server/data-path/src",
        "tools/replctl/src",
        "tools/manager/failover/src",
        "tools/manager/service/src",
        "integration/simulator/src",
        "integration/simulator/src/scenarios",
        "integration/tests/cluster",
    ];
    let mut missing = Vec::new();
    let entries = |dir| {
        let entries = fs::read_dir(dir).expect("a directory");
        entries.map(|entry| entry.expect("an entry").path())
    };
    let (folders, pages): (Vec<_>, Vec<_>) = entries(root().join("docs")).partition(|p| p.is_dir());
    let files = folders.into_iter().flat_map(entries).chain(pages);
    for page in files.filter(|file| file.extension().is_some_and(|e| e == "md")) {
        let text = fs::read_to_string(&page).expect("text");
        let names = text.split('`').skip(1).step_by(2);
        for name in names.filter(|n| n.ends_with(".rs") && !n.contains([' ', '*'])) {
            if !roots.iter().any(|p| root().join(p).join(name).exists()) && name != "state.rs" {
                missing.push(format!("{}: {name}", page.display()));
            }
        }
    }
    assert!(missing.is_empty(), "{}", missing.join("\n"));
}

/// `update-in-call.sh` and `manual.sh` rely on these words, but are too slow to run after each edit
/// of the two pages.
#[test]
fn the_pages_have_the_words_that_slow_scripts_read() {
    let has = |page, words| fs::read_to_string(root().join(page)).is_ok_and(|t| t.contains(words));
    assert!(has("CHANGELOG.md", "add `lease_ms = "));
    assert!(has("README.md", "nine commands"));
}

/// `manual.sh` compares the guide's screen with the real one.
#[test]
fn the_readmes_screen_is_that_of_the_guide() {
    let read = |page| fs::read_to_string(root().join(page)).expect("a page");
    let readme = read("README.md");
    let (_, rest) = readme.split_once("```text\n").expect("a screen");
    let (screen, _) = rest.split_once("```").expect("its end");
    let block = format!("```console service\n{screen}```");
    assert!(read("docs/guides/status.md").contains(&block), "{screen}");
}

/// After `protect`, an admin works on one host. Only packages are installed on each.
#[test]
fn the_manuals_path_repeats_only_packages_on_every_host() {
    let readme = fs::read_to_string(root().join("README.md")).expect("the README");
    let (_, manual) = readme.split_once("| page | contents |").expect("the path");
    let table = manual.split("\n\n").next().expect("its table");
    let pages = BTreeSet::from_iter(
        table
            .split(['(', ')', '#'])
            .filter(|word| word.ends_with(".md"))
            .chain(["docs/guides/asterisk.md"]),
    );
    assert!(pages.len() >= 9, "{pages:?}");
    let phrases = [
        "on every",
        "on each",
        "on both",
        "on all",
        "to every host",
        "on the other hosts",
        "on the existing hosts",
        "` everywhere",
        "each host's config",
    ];
    let mut found = Vec::new();
    for page in pages {
        let text = fs::read_to_string(root().join(page)).expect("a page");
        let text = text.replace("\n\n", ". ").replace('\n', " ").to_lowercase();
        for sentence in text.split(". ").flat_map(|part| part.split('|')) {
            let has = |phrase: &&str| {
                sentence.match_indices(phrase).any(|(at, _)| {
                    phrase.starts_with('`') || !sentence[..at].ends_with(char::is_alphabetic)
                })
            };
            if phrases.iter().any(has) && !sentence.contains("package") {
                found.push(format!("{page}: {sentence}"));
            }
        }
    }
    assert_eq!(found, [""; 0]);
}
