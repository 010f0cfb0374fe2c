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

#[test]
fn a_new_config_is_judged_at_the_place_where_it_will_be() {
    let (site, elsewhere) = (Site::new("abc"), tempfile::tempdir().unwrap());
    let text = std::fs::read_to_string(site.save_config()).unwrap();
    std::fs::remove_file(&site.config.file).unwrap();
    let file = elsewhere.path().join("source");
    let check = |code, text: &str| {
        std::fs::write(&file, text).unwrap();
        replctl(
            code,
            &format!("{} check --new-config {}", options(&site), file.display()),
        )
    };
    // An address that is not loopback needs a secret.
    let open = text.replacen("data_dir", "nbd_listen = \"0.0.0.0:PORT\"\ndata_dir", 1);
    let port = repl_base::system::port::Port::reserve().unwrap();
    let open = open.replace("PORT", &port.number().to_string());
    let secret = site.path("pbx.secret");
    assert_contains(
        &check(0, &open),
        &[&format!("{} is missing", secret.display())],
    );
    std::fs::write(&secret, "damaged").unwrap();
    assert_contains(&check(1, &open), &["[bad-certificate]"]);
    std::fs::write(&secret, replctl(0, "certs new --print")).unwrap();
    assert_contains(&check(0, &open), &["connections are encrypted"]);

    assert_contains(
        &check(2, &text.replace("resource", "resorce")),
        &["source:1: "],
    );
    assert_contains(
        &check(2, &text.replace("pbx-a", "pbx-x")),
        &["no node \"pbx-a\""],
    );
    assert!(!site.config.file.exists() && site.names_in("a").is_empty());
    site.format();
    check(0, &text);
    let witness = text.replacen("data_dir", "role = \"witness\"\ndata_dir", 1);
    assert_contains(&check(1, &witness), &["[no-restart]"]);
}

#[test]
fn a_second_init_succeeds_unless_the_config_contradicts_an_argument() {
    let site = Site::new("ab");
    let (file, [a, b]) = (
        &site.config.file,
        [0, 1].map(|i| site.config.nodes[i].address),
    );
    let dir = site.path("%n");
    let line = format!(
        "init --config {} --node a={a} --node b={b} --volume db=1MiB --data-dir {1} --run-dir {1}",
        file.display(),
        dir.display()
    );
    let secret = || format!("{line} --secret {}", replctl(0, "certs new --print").trim());
    let first = secret();
    replctl(0, &first);
    let edited = std::fs::read_to_string(file).unwrap() + "[undo]\nsize = \"32MiB\"\n";
    std::fs::write(file, &edited).unwrap();
    let unchanged = format!(
        "nothing has changed: {} has these settings already\n",
        file.display()
    );
    for line in [&first, &line, &format!("{line} --undo 32M")] {
        assert_eq!(replctl(0, line), unchanged);
    }
    for (line, words) in [
        (secret(), "a different secret"),
        (format!("{line} fax"), "another resource"),
        (line.replace("--node b=", "--witness b="), "other hosts"),
        (line.replace("db=1MiB", "db=2MiB"), "other volumes"),
        (format!("{line}/run"), "other paths"),
        (format!("{line} --journal 32M"), "another journal"),
        (format!("{line} --undo 64M"), "another undo size"),
        (format!("{line} --memory 80M"), "another memory"),
    ] {
        assert_contains(&replctl(1, &line), &[words]);
    }
    assert_eq!(std::fs::read_to_string(file).unwrap(), edited);
}
