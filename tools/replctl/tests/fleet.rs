//! Tests of the behaviour that config management needs, without a running `repld`.

use std::process::Command;

use repl_cluster::admin::protocol::Request;
use repl_testing::{Site, assert_contains};

/// Runs `replctl`, checks its exit code, and returns its stdout followed by its stderr.
#[track_caller]
fn replctl(code: i32, line: &str) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_replctl"));
    let output = command.args(line.split(' ')).output().expect("it runs");
    let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("text");
    assert_eq!(output.status.code(), Some(code), "{line}: {text}");
    text
}

/// Returns the options that select the site's first node.
fn options(site: &Site) -> String {
    format!("--config {} --node pbx-a", site.config.file.display())
}

#[test]
fn a_roll_after_its_finish_does_not_claim_two_secrets() {
    let site = Site::new("a");
    site.save_config();
    let certs = |words: &str| replctl(0, &format!("{} certs {words}", options(&site)));
    certs("new");
    certs("roll");
    let file = std::fs::read_to_string(site.path("pbx.secret")).unwrap();
    let roll = format!("roll {}", file.lines().last().unwrap());
    assert_contains(&certs(&roll), &["accepts both"]);
    certs("roll --finish");
    assert_contains(&certs(&roll), &["accepts only this secret"]);
    assert_contains(&certs(&format!("{roll} --all")), &["accepts no other"]);
}

#[test]
fn a_secret_is_made_without_a_config_and_serves_as_its_file() {
    let site = Site::new("a");
    let new = || replctl(0, &format!("{} certs new --print", options(&site)));
    let secret = new();
    assert_ne!(secret, new());
    assert_eq!(site.names_in(""), ["a"]);
    std::fs::write(site.path("pbx.secret"), &secret).unwrap();
    site.save_config();
    let joined = replctl(
        0,
        &format!("{} certs join {}", options(&site), secret.trim()),
    );
    assert_contains(&joined, &["already contains this secret"]);
}

#[test]
fn resize_asks_for_no_size_that_the_config_has() {
    let site = Site::new("a");
    site.save_config();
    let repld = site.mock_repld();
    let resize = |code, words: &str| replctl(code, &format!("{} resize {words}", options(&site)));
    for (words, mib, asks) in [("db", 4, false), ("db 4M", 4, false), ("db 8M", 8, true)] {
        assert_eq!(resize(0, words).contains("set size"), asks, "{words}");
        let is_meant = |request: &Request| matches!(request, Request::Resize { size, .. } if *size == mib << 20);
        assert!(repld.take_commands().iter().any(is_meant), "{words}");
    }
    assert_contains(&resize(2, "rec"), &["has no volume \"rec\""]);
    // An old size in the config must not shrink the volume.
    assert_contains(&resize(2, "db --force --confirm db"), &["<SIZE>"]);
    assert_eq!(repld.take_commands(), []);
}
