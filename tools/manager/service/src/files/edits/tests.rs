//! Edits of files and of links, on each kind of the service's file.

use super::*;

const OLD: &str = "[a]\nx = 1\n\n[b]\ny = 1\n";
const NEW: &str = "; first\n[a]\nx = 1\n\n[b]\ny = 1\n";

fn file(text: &str) -> Body {
    Body::File(text.into())
}

fn link(text: &str) -> Body {
    Body::Link(text.into())
}

fn owned(user: &str, body: Body) -> (Access, Body) {
    let (user, group) = (user.to_owned(), user.to_owned());
    (
        Access {
            user,
            group,
            mode: 0o600,
            acl: Vec::new(),
        },
        body,
    )
}

fn edit(before: Body, after: Body) -> Edit {
    Edit {
        path: "/etc/x".into(),
        before: Some(before),
        after: Some(owned("service", after)),
    }
}

/// Applies the edit to root's file, and checks that another host gets the same result.
fn take(edit: &Edit, present: Body, is_whole: bool) -> Option<(Access, Body)> {
    let sent: Edit = serde_json::from_value(serde_json::to_value(edit).unwrap()).unwrap();
    let [here, there] = [edit, &sent].map(|edit| {
        edit.onto(Some(owned("root", present.clone())), is_whole)
            .ok()
    });
    assert_eq!(here, there);
    here
}

#[test]
fn only_three_files_are_merged() {
    for kinds in 0..8 {
        let [before, after, present] = [0, 1, 2].map(|bit| [file, link][(kinds >> bit) & 1]);
        let taken = take(
            &edit(before(OLD), after(NEW)),
            present(&format!("{OLD}secret\n")),
            false,
        );
        let merged = owned("root", file(&format!("{NEW}secret\n")));
        assert_eq!(taken, (kinds == 0).then_some(merged), "{kinds:03b}");
    }
}

#[test]
fn a_link_replaces_only_the_link_that_it_was() {
    let moved = edit(link(OLD), link(NEW));
    for present in [OLD, NEW] {
        assert_eq!(
            take(&moved, link(present), false),
            Some(owned("root", link(NEW)))
        );
        assert_eq!(take(&moved, file(present), false), None);
    }
    for present in [file, link] {
        assert_eq!(take(&edit(file(OLD), link(NEW)), present(OLD), false), None);
    }
    assert_eq!(moved.onto(None, false).ok(), moved.after);
}

#[test]
fn a_whole_file_gets_the_access_of_a_file_but_not_that_of_a_link() {
    let edit = edit(file(OLD), file(NEW));
    assert_eq!(take(&edit, file("x"), true), Some(owned("root", file(NEW))));
    assert_eq!(take(&edit, link("x"), true), edit.after);
    assert_eq!(take(&edit, Body::Directory, true), None);
}

#[test]
fn an_edit_is_used_only_by_its_own_kind() {
    for [own, other] in [[file, link], [link, file]] {
        let outline = edit(file(OLD), own(NEW)).outline();
        assert!(outline.is_used_by(&own(NEW)));
        assert!(!outline.is_used_by(&own(OLD)));
        assert!(!outline.is_used_by(&other(NEW)));
    }
}

#[test]
fn a_target_is_not_shown_as_lines() {
    let text = |before, after| edit(before, after).text().unwrap();
    assert_eq!(
        text(file("a\n"), link("a\nb")),
        "This is now a link to \"a\\nb\".\n"
    );
    assert!(text(link("a\n"), file("a\nb\n")).ends_with("+a\n+b\n"));
}

#[test]
fn the_edit_of_a_file_keeps_its_released_forms() {
    let sum = "3e23e8160039594a33894f6564e1b1348bbd7a0088d42c4acb73eeaed59c009d";
    let released = serde_json::json!({"path": "/etc/x", "before": [97], "after": [
        {"kind": "file", "sum": sum, "access": {"user": "service", "group": "service", "mode": 384}},
        [98]
    ]});
    let edit = edit(file("a"), file("b"));
    assert_eq!(serde_json::to_value(&edit).unwrap(), released);
    assert_eq!(serde_json::to_value(edit.outline()).unwrap()["sum"], sum);
}
