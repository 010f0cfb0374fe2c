//! Tests of the messages and exit codes of `replctl` that need no running `repld`.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use tempfile::TempDir;

fn replctl(args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_replctl"))
        .args(args)
        .output()
        .expect("replctl starts")
}

/// Asserts that `replctl` exits with `code`, and prints only one line, on stderr, with all
/// `fragments`.
#[track_caller]
fn refused(args: &[&str], code: i32, fragments: &[&str]) {
    let output = replctl(args);
    let text = String::from_utf8(output.stderr).expect("text");
    assert_eq!(output.status.code(), Some(code), "{text}");
    assert_eq!(text.lines().count(), 1, "{text}");
    assert!(output.stdout.is_empty());
    for fragment in fragments {
        assert!(text.contains(fragment), "{fragment:?} is not in {text:?}");
    }
}

fn write_config(dir: &Path) -> String {
    let file = dir.join("pbx.toml");
    let mut text = "resource = \"r\"\njournal = { size = \"16MiB\" }\n".to_owned();
    for (name, port) in [("a", 7001), ("b", 7002)] {
        text.push_str(&format!(
            "[[node]]\nname = \"{name}\"\naddress = \"127.0.0.1:{port}\"\ndata_dir = \"{0}/%n\"\n\
             run_dir = \"{0}/%n/run\"\n",
            dir.display()
        ));
    }
    text.push_str("[[volume]]\nname = \"db\"\nsize = \"1MiB\"\n");
    std::fs::write(&file, text).expect("the config is written");
    file.display().to_string()
}

#[test]
fn help_names_every_verb() {
    let output = replctl(&["--help"]);
    assert_eq!(output.status.code(), Some(0));
    let text = String::from_utf8(output.stdout).unwrap();
    let verbs = [
        "init",
        "create",
        "status",
        "promote",
        "demote",
        "connect",
        "disconnect",
        "events",
        "points",
        "demo",
    ];
    for word in verbs
        .iter()
        .chain(&["--config", "--node", "/etc/replicator/pbx.toml", "17"])
    {
        assert!(text.contains(word), "{word} is not in {text}");
    }
    for verb in verbs {
        assert_eq!(replctl(&[verb, "--help"]).status.code(), Some(0));
    }
}

#[test]
fn auto_failover_outlives_the_terminal_under_nohup() {
    let dir = TempDir::new().unwrap();
    let config = write_config(dir.path());
    let text = std::fs::read_to_string(&config).unwrap();
    std::fs::write(&config, text + "[failover]\ncommand = \"/bin/true\"\n").unwrap();
    for (trap, outlives) in [("trap '' HUP", true), ("trap - HUP", false)] {
        let script = format!("{trap}; exec \"$@\"");
        let program = env!("CARGO_BIN_EXE_replctl");
        let mut child = Command::new("sh")
            .args(["-c", &script, "-", program, "--config", &config])
            .args(["--node", "a", "auto-failover"])
            .stderr(Stdio::piped())
            .spawn()
            .expect("it starts");
        let stderr = BufReader::new(child.stderr.take().unwrap());
        let begins = stderr.lines().map_while(Result::ok).next();
        let process = std::fs::read_to_string(format!("/proc/{}/status", child.id()));
        child.kill().and_then(|()| child.wait()).expect("it ends");
        assert!(begins.is_some_and(|line| line.contains("watching node")));
        let process = process.unwrap();
        let ignored = process.lines().find_map(|l| l.strip_prefix("SigIgn:"));
        let mask = u64::from_str_radix(ignored.unwrap().trim(), 16).unwrap();
        assert_eq!(mask & 1 == 1, outlives, "{trap}");
    }
}

#[test]
fn without_a_verb_the_main_ones_are_listed() {
    let output = replctl(&[]);
    assert_eq!(output.status.code(), Some(2));
    let [text, error] = [output.stdout, output.stderr].map(|text| String::from_utf8(text).unwrap());
    assert!(error.contains("no verb is given") && error.lines().count() == 1);
    let verbs = Vec::from_iter(text.lines().filter_map(|line| line.strip_prefix("  ")));
    assert!(
        verbs.len() == 16 && text.contains("replctl help lists all"),
        "{text}"
    );
    assert!(text.lines().all(|line| line.len() <= 80), "{text}");
    let short = replctl(&["-h"]);
    assert_eq!(short.status.code(), Some(0));
    assert_eq!(short.stdout, text.as_bytes());
    assert_eq!(replctl(&["help"]).stdout, replctl(&["--help"]).stdout);
    for verb in verbs.iter().filter_map(|line| line.split(' ').next()) {
        assert_eq!(replctl(&["help", verb]).status.code(), Some(0), "{verb}");
    }
}

#[test]
fn usage_errors_exit_with_2() {
    refused(&["frobnicate"], 2, &["frobnicate", "replctl --help"]);
    refused(&["status", "--jsno"], 2, &["--jsno", "--json"]);
    refused(&["connect"], 2, &["<PEER>"]);
    refused(&["promote", "--timeout", "soon"], 2, &["soon"]);
    refused(
        &["--config", "/nonexistent", "status"],
        2,
        &["/nonexistent", "replctl init", "--config FILE"],
    );

    let dir = TempDir::new().unwrap();
    let config = write_config(dir.path());
    refused(
        &["--config", &config, "--node", "x", "status"],
        2,
        &["\"x\"", "a, b"],
    );
    refused(
        &["--config", &config, "--node", "a", "connect", "c"],
        2,
        &["peers of a are b"],
    );
    refused(
        &["--config", &config, "--node", "a", "return", "a"],
        2,
        &["a is this node:", "on the Primary"],
    );
    let text = std::fs::read_to_string(&config).unwrap();
    std::fs::write(&config, text.replace("resource", "resorce")).unwrap();
    refused(
        &["--config", &config, "status"],
        2,
        &["pbx.toml:1: ", "\"resource\""],
    );
}

#[test]
fn an_error_names_a_help_only_if_that_has_the_answer() {
    for (line, help, answer) in [
        ("frobnicate", "replctl", "promote"),
        ("status --jsno", "replctl status", "--json"),
        (
            "--node a certs roll --end",
            "replctl certs roll",
            "--finish",
        ),
        ("drbd", "replctl drbd", "switch-back"),
    ] {
        let pointer = format!("; see {help} --help\n");
        refused(&Vec::from_iter(line.split(' ')), 2, &[&pointer]);
        let words = Vec::from_iter(help.split(' ').skip(1).chain(["--help"]));
        let text = String::from_utf8(replctl(&words).stdout).unwrap();
        assert!(text.contains(answer), "{text}");
    }
    let dir = TempDir::new().unwrap();
    let config = write_config(dir.path());
    for line in [
        "primary",
        "return a",
        "promote --force",
        "certs join x",
        "events --since x",
    ] {
        let words = ["--config", &config, "--node", "a"].into_iter();
        let output = replctl(&Vec::from_iter(words.chain(line.split(' '))));
        let text = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(2), "{text}");
        assert!(!text.contains("--help"), "{text}");
    }
}

#[test]
fn verbs_exit_with_3_without_repld() {
    let dir = TempDir::new().unwrap();
    let config = write_config(dir.path());
    for verb in [
        &["status"][..],
        &["status", "--json", "--watch"],
        &["promote"],
        &["demote", "--force"],
        &["connect", "b"],
        &["disconnect", "b"],
        &["events", "--json"],
    ] {
        let args = [&["--config", &config, "--node", "a"], verb].concat();
        refused(
            &args,
            3,
            &["repld is not running", "admin.sock does not exist"],
        );
    }
    std::fs::create_dir_all(dir.path().join("a/run")).unwrap();
    drop(std::os::unix::net::UnixListener::bind(dir.path().join("a/run/admin.sock")).unwrap());
    refused(
        &["--config", &config, "--node", "a", "status"],
        3,
        &["refuses connections"],
    );
}

#[test]
fn a_forced_promotion_requires_the_name_of_the_resource() {
    let dir = TempDir::new().unwrap();
    let config = write_config(dir.path());
    let args = ["--config", &config, "--node", "a", "promote", "--force"];
    for (line, code, words) in [
        ("", 2, "as one line on stdin, or add --confirm r"),
        ("yes\n", 2, "as one line on stdin"),
        ("r", 3, "repld is not running"),
        ("r\n", 3, "repld is not running"),
    ] {
        let mut child = Command::new(env!("CARGO_BIN_EXE_replctl"))
            .args(args)
            .stdin(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut stdin = child.stdin.take().unwrap();
        stdin.write_all(line.as_bytes()).unwrap();
        drop(stdin);
        let output = child.wait_with_output().unwrap();
        let text = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(code), "{line:?}: {text}");
        assert!(text.contains(words) && text.lines().count() == 1, "{text}");
    }
}

#[test]
fn create_is_silent_and_refuses_to_do_it_twice() {
    let dir = TempDir::new().unwrap();
    let config = write_config(dir.path());
    let args = ["create", "--config", &config, "--node", "a"];
    let output = replctl(&args);
    assert_eq!(
        output.status.code(),
        Some(0),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    assert!(output.stdout.is_empty() && output.stderr.is_empty());
    refused(&args, 1, &["a/meta exists", "--wipe"]);
    let output = replctl(&[&args[..], &["--wipe"]].concat());
    assert_eq!(output.status.code(), Some(0));
}

/// Returns a loopback address that is unique to this test process.
fn address(port: u16) -> String {
    let id = std::process::id();
    let (a, b, c) = (100 + (id >> 16), id >> 8 & 255, id & 255);
    format!("127.{a}.{b}.{c}:{port}")
}

/// Returns the arguments of `replctl init` for two nodes on this host.
fn init(dir: &Path, port: u16) -> Vec<String> {
    let dir = dir.display();
    vec![
        "init".to_owned(),
        "r".to_owned(),
        "--volume=db=1MiB".to_owned(),
        format!("--node=a={}", address(port)),
        format!("--node=b={}", address(7002)),
        format!("--config={dir}/made/r.toml"),
        format!("--data-dir={dir}/%n"),
        format!("--run-dir={dir}/%n/run"),
    ]
}

#[test]
fn init_writes_a_config_with_which_a_node_is_created() {
    let dir = TempDir::new().unwrap();
    let file = dir.path().join("made/r.toml");

    // `init` writes nothing if this host could not run the config.
    let _busy = std::net::TcpListener::bind(address(7003)).unwrap();
    let args = init(dir.path(), 7003);
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let busy = "another program listens on it";
    refused(&args, 1, &["nothing was written", busy]);
    assert!(!file.exists());

    let args = init(dir.path(), 7001);
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    // An existing store causes only a warning, because the config itself is valid.
    std::fs::create_dir(dir.path().join("a")).unwrap();
    std::fs::write(dir.path().join("a/db.img"), "an image").unwrap();
    let output = replctl(&args);
    let text = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(0), "{text}");
    assert!(text.contains("a/db.img already exists"), "{text}");
    let steps = String::from_utf8(output.stdout).unwrap();
    let create = format!("replctl --config {} --node b create", file.display());
    let line = steps.lines().find(|line| line.trim() == create);
    let words: Vec<_> = line.expect("the step").split_whitespace().skip(1).collect();
    let created = replctl(&words);
    assert_eq!(
        created.status.code(),
        Some(0),
        "{}",
        String::from_utf8_lossy(&created.stderr)
    );
    assert!(dir.path().join("b/meta").exists());

    let before = std::fs::read(&file).unwrap();
    assert_eq!(replctl(&args).status.code(), Some(0));
    let changed = [&args[..], &["--volume=more=1MiB"]].concat();
    refused(&changed, 1, &["made/r.toml already exists", "--force"]);
    assert_eq!(std::fs::read(&file).unwrap(), before);
    let output = replctl(&[&changed[..], &["--force"]].concat());
    assert_eq!(output.status.code(), Some(0));
    assert!(std::fs::read_to_string(&file).unwrap().contains("\"more\""));
    let left = std::fs::read_dir(file.parent().unwrap()).unwrap();
    assert_eq!(left.count(), 1, "nothing but the config is left there");
}

#[test]
fn init_applies_the_rules_of_the_config_parser() {
    let dir = TempDir::new().unwrap();
    let args = init(dir.path(), 7001);
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let taken = format!("--node=c={}", address(7001));
    for (more, fragments) in [
        (
            "--node=a=127.0.0.1:7003",
            &["two nodes are named", "\"a\""][..],
        ),
        (taken.as_str(), &[":7001 is already used by node", "\"a\""]),
        (
            "--node=c d=127.0.0.1:7003",
            &["\"c d\" is not a valid name"],
        ),
        ("--volume=db=2MiB", &["two volumes are named"]),
        ("--volume=x=5000", &["not a multiple of 4 KiB"]),
        ("--journal=1MiB", &["the minimum is 16 MiB"]),
    ] {
        refused(&[&args[..], &[more]].concat(), 2, fragments);
    }
    assert!(!dir.path().join("made").exists());
}

#[test]
fn explain_prints_the_entry_of_the_page() {
    let output = replctl(&["explain", "NO-QUORUM", "held"]);
    assert_eq!(output.status.code(), Some(0));
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(
        text.starts_with("no-quorum\n\nThis node reaches no majority"),
        "{text}"
    );
    assert!(
        text.contains("\nheld\n") && text.contains("    replctl resume-io\n"),
        "{text}"
    );
    assert!(text.lines().all(|line| line.len() <= 80), "{text}");
    refused(
        &["explain", "no"],
        2,
        &["there is no code no", "no-quorum, outdated"],
    );
}

#[test]
fn explain_warns_of_a_forced_promotion_and_leads_to_the_procedure() {
    let words = |code| {
        let text = String::from_utf8(replctl(&["explain", code]).stdout).unwrap();
        text.split_whitespace().collect::<Vec<_>>().join(" ")
    };
    let (no_quorum, hosts_lost) = (words("no-quorum"), words("hosts-lost"));
    for text in [&no_quorum, &hosts_lost] {
        assert!(text.contains("can lose acknowledged writes"), "{text}");
    }
    assert!(
        no_quorum.contains("replctl explain hosts-lost"),
        "{no_quorum}"
    );
    let rejoin = "\"Rejoin after a forced promotion\" in \
                  /usr/share/doc/replicator/docs/guides/recovery.md";
    for text in [hosts_lost, words("standalone")] {
        assert!(text.contains(rejoin), "{text}");
    }
}

#[test]
fn every_problem_of_check_has_a_code_for_explain() {
    let dir = TempDir::new().unwrap();
    let config = write_config(dir.path());
    // Use ports that were just free, so that no peer answers.
    let free = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let ports = free.map(|listener| listener.local_addr().unwrap().port().to_string());
    let text = std::fs::read_to_string(&config).unwrap();
    let text = text.replace("7001", &ports[0]).replace("7002", &ports[1]);
    std::fs::write(&config, text).unwrap();
    let output = replctl(&["--config", &config, "--node", "a", "check"]);
    assert_eq!(output.status.code(), Some(1));
    let text = String::from_utf8(output.stdout).unwrap();
    let codes: Vec<_> = text
        .lines()
        .filter(|line| !line.starts_with("ok "))
        .map(|line| {
            let code = line
                .rsplit_once(" [")
                .and_then(|(_, end)| end.strip_suffix(']'));
            code.unwrap_or_else(|| panic!("no code at the end of {line}"))
        })
        .collect();
    assert!(codes.contains(&"unreachable"), "{text}");
    let explained = replctl(&[&["--config", &config, "explain"], &codes[..]].concat());
    assert_eq!(explained.status.code(), Some(0));
    let text = String::from_utf8(explained.stdout).unwrap();
    // The advice contains the resource's name.
    assert!(text.contains("systemctl enable --now repld@r\n"), "{text}");
}

#[test]
fn verbs_of_other_programs_lead_to_the_right_one() {
    let dir = TempDir::new().unwrap();
    let config = write_config(dir.path());
    for (args, command) in [
        (&["primary"][..], "run replctl promote\n"),
        (&["primary", "pbx"], "run replctl promote\n"),
        (&["primary", "--force"], "run replctl promote --force\n"),
        (
            &["--node", "a", "secondary"],
            "run replctl --node a demote\n",
        ),
        (&["up"], "run systemctl start repld@pbx\n"),
        (&["down", "office"], "run systemctl stop repld@office\n"),
        (
            &["--config", "/etc/replicator/office.toml", "up"],
            "run systemctl start repld@office\n",
        ),
        (
            &["map", "db", "/dev/nbd0"],
            "run replctl attach db /dev/nbd0\n",
        ),
        (&["map"], "run replctl attach VOLUME DEVICE\n"),
        (&["mount"], "run replctl attach VOLUME DEVICE\n"),
        (&["restore", "b.img"], "nbdcopy --flush b.img URI"),
    ] {
        refused(args, 2, &["there is no verb", command]);
    }
    let uri = format!(
        "nbdcopy --flush b.img 'nbd+unix:///db?socket={}/a/run/nbd.sock'",
        dir.path().display()
    );
    refused(
        &["--config", &config, "--node", "a", "restore", "b.img"],
        2,
        &[&uri],
    );
}

#[test]
fn the_secret_of_another_host_can_be_given_as_its_file_however_that_was_saved() {
    let dir = TempDir::new().unwrap();
    let config = write_config(dir.path());
    let secret = dir.path().join("pbx.secret");
    let certs = |args: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_replctl"));
        command.args(["--config", &config, "--node", "a", "certs"]);
        command.args(args);
        command
    };
    assert!(certs(&["new"]).output().expect("it runs").status.success());
    let text = std::fs::read_to_string(&secret).expect("the secret");
    let utf16 = |unit: fn(u16) -> [u8; 2]| {
        let marked = [0xfeff].into_iter().chain(text.encode_utf16());
        marked.flat_map(unit).collect::<Vec<u8>>()
    };
    for saved in [
        text.clone().into_bytes(),
        format!("\u{feff}{}", text.replace('\n', "\r\n")).into(),
        utf16(u16::to_le_bytes),
        utf16(u16::to_be_bytes),
    ] {
        std::fs::remove_file(&secret).expect("removed");
        let mut join = certs(&["join", "-"]);
        join.stdin(Stdio::piped()).stderr(Stdio::piped());
        let mut child = join.stdout(Stdio::null()).spawn().expect("it runs");
        let mut stdin = child.stdin.take().expect("a pipe");
        stdin.write_all(&saved).expect("it is read");
        drop(stdin);
        let output = child.wait_with_output().expect("it ends");
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{stderr}");
        assert_eq!(
            std::fs::read_to_string(&secret).expect("the secret exists"),
            text
        );
    }
}

#[test]
fn auto_failover_exits_cleanly_on_hup_int_and_term() {
    let dir = TempDir::new().unwrap();
    let config = write_config(dir.path());
    let mut text = std::fs::read_to_string(&config).expect("readable");
    text.push_str("[failover]\ncommand = \"/bin/true\"\n");
    std::fs::write(&config, text).expect("written");
    for signal in ["HUP", "INT", "TERM"] {
        let mut child = Command::new(env!("CARGO_BIN_EXE_replctl"))
            .args(["--config", &config, "--node", "a", "auto-failover"])
            .stderr(Stdio::piped())
            .spawn()
            .expect("it runs");
        let mut stderr = BufReader::new(child.stderr.take().expect("a pipe"));
        let mut line = String::new();
        stderr.read_line(&mut line).expect("a line");
        assert!(line.contains("watching node a of resource r"), "{line}");
        let mut kill = Command::new("sh");
        kill.args(["-c", "kill -s $0 $1", signal, &child.id().to_string()]);
        assert!(kill.status().expect("kill runs").success());
        assert_eq!(child.wait().expect("it ends").code(), Some(0), "{signal}");
    }
}

#[test]
fn the_reader_of_a_probe_copies_one_chunk_and_blames_no_missing_device() {
    let dir = TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let file = dir.path().join("-a b");
    let read = |chunk| {
        let output = replctl(&["read-device", file.to_str().unwrap(), chunk]);
        (output.status.code(), output.stdout)
    };
    assert_eq!(read("0"), (Some(1), Vec::new()));
    std::fs::write(&file, [vec![1; 32 << 10], vec![2; 4096]].concat()).unwrap();
    assert_eq!(read("0"), (Some(0), vec![1; 32 << 10]));
    assert_eq!(read("1"), (Some(0), vec![2; 4096]));
    assert_eq!(read("18446744073709551615"), (Some(1), Vec::new()));
}
