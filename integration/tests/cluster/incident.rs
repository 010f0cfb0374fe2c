//! `replctl incident` and `replctl events --all`, and the senders and outages in the history.

use std::collections::BTreeMap;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex};

use integration::{BOUND, Scene, small};
use repl_cluster::admin::Event;
use repl_cluster::admin::facts::pacemaker::{self, NoView, View};
use repl_cluster::config::Config;
use repl_cluster::node::history;
use repl_cluster::tls::secret::Secret;
use serde_json::{Value, json};
use tools::cluster::exit;

/// Every planted secret has this text, and none has the form of a token.
const MARK: &str = "zqx";

fn write_program(path: &Path, text: &str) {
    std::fs::write(path, format!("#!/bin/sh\n{text}\n")).expect("written");
    std::fs::set_permissions(path, PermissionsExt::from_mode(0o755)).expect("a mode");
}

fn edit_config(scene: &Scene, edit: impl FnOnce(String) -> String) {
    let text = std::fs::read_to_string(scene.cluster.config()).expect("the config");
    std::fs::write(scene.cluster.config(), edit(text)).expect("written");
}

/// Runs `replctl incident` for the first node, with a stand-in for `journalctl` that prints these
/// lines of these programs. Returns the files of the archive, and the command's stderr.
fn collect(scene: &Scene, journal: &[(&str, String)]) -> (BTreeMap<String, String>, String) {
    let dir = tempfile::tempdir().expect("a directory");
    let entries = journal
        .iter()
        .map(|(program, line)| json!({"_COMM": program, "MESSAGE": line}));
    let entries = String::from_iter(entries.map(|entry| format!("{entry}\n")));
    std::fs::write(dir.path().join("journal"), entries).expect("written");
    write_program(&dir.path().join("journalctl"), "cat \"${0%ctl}\"");
    let output = Command::new(&scene.cluster.programs().replctl)
        .arg("--config")
        .arg(scene.cluster.config())
        .args(["--node", "pbx-a", "incident"])
        .current_dir(&dir)
        .env("PATH", format!("{}:/usr/bin:/bin", dir.path().display()))
        .env("CIB_file", scene.cluster.dir().join("cib.xml"))
        .envs([
            ("API_TOKEN", "zqxenv"),
            ("proxy", "http://anna:zqxproxy@proxy"),
        ])
        .output()
        .expect("replctl runs");
    assert!(output.status.success(), "{output:?}");
    let name = String::from_utf8(output.stdout).expect("a path");
    let archive = dir.path().join(name.trim_end());
    assert_eq!(
        archive.metadata().expect("an archive").permissions().mode() & 0o777,
        0o600
    );
    let tar = |arguments: &[&str]| {
        let output = Command::new("tar")
            .arg("-zf")
            .arg(&archive)
            .args(arguments)
            .output();
        let output = output.expect("tar runs");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).expect("text")
    };
    let file = |path: &str| {
        let (_, name) = path.split_once('/').expect("a directory");
        (name.to_owned(), tar(&["-xO", path]))
    };
    let files = tar(&["-t"]).lines().map(file).collect();
    (files, String::from_utf8(output.stderr).expect("text"))
}

#[track_caller]
fn assert_has(files: &BTreeMap<String, String>, expected: &[(&str, &str)]) {
    for (name, part) in expected {
        let text = files
            .get(*name)
            .unwrap_or_else(|| panic!("no {name} in {files:#?}"));
        assert!(text.contains(part), "{name} lacks {part:?}: {text}");
    }
}

#[track_caller]
fn assert_lacks(files: &BTreeMap<String, String>, secret: &str) {
    for (name, text) in files {
        let line = text
            .lines()
            .find(|line| line.to_lowercase().contains(&secret.to_lowercase()));
        assert_eq!(line, None, "in {name}");
    }
}

fn events(scene: &Scene, node: usize, options: &[&str]) -> Vec<Value> {
    let done = scene
        .cluster
        .expect_done(node, &[&["events", "--json"], options].concat());
    let lines = done.expect("events").stdout;
    lines
        .lines()
        .map(|line| serde_json::from_str(line).expect("JSON"))
        .collect()
}

/// Waits for an event of a node that has `key`, with a text that contains `part`.
fn await_event(scene: &mut Scene, node: usize, key: &str, part: &str) -> Value {
    let found = scene.cluster.wait(part, BOUND, |cluster| {
        let text = cluster
            .expect_done(node, &["events", "--since", "1h", "--json"])?
            .stdout;
        let events = text
            .lines()
            .filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let mut changes = events.map(|event| event["changes"].clone());
        let found = changes.find(|changes| changes[key].as_str().is_some_and(|t| t.contains(part)));
        Ok(found.ok_or(text))
    });
    found.unwrap_or_else(|error| panic!("{error}"))
}

#[test]
fn the_archive_has_every_host_and_no_planted_secret() {
    let mut scene = Scene::serving(small());
    let dir = scene.cluster.dir().to_owned();
    let [old_secret, secret] = [(); 2].map(|()| Secret::generate().expect("random").text());
    let at = dir.display();
    for (name, text) in [
        ("pbx.secret", format!("{secret} # zqxnote")),
        (
            "pbx-a.key",
            "-----BEGIN PRIVATE KEY-----\nzqxkeya\n-----END PRIVATE KEY-----".into(),
        ),
        // Only the host of pbx-c knows this one.
        ("pbx-c.key", "zqxkeyc".into()),
        ("provider.env", "export HCLOUD_TOKEN='zqxcloud'".into()),
        (
            "restic.env",
            format!("RESTIC_REPOSITORY=rest:https://u:zqxrepo@h/\nRESTIC_PASSWORD_FILE={at}/word"),
        ),
        ("word", "zqxrestic".into()),
        (
            "cib.xml",
            "<cib><nvpair name='password' value='zqx&amp;ipmi'/></cib>".into(),
        ),
    ] {
        std::fs::write(dir.join(name), text + "\n").expect("written");
    }
    write_program(&dir.join("notify"), "post https://chat/hooks/zqxhook");
    write_program(&dir.join("provider"), "API=zqxscript");
    edit_config(&scene, |text| {
        format!(
            "{text}# The password of the switch is zqxcomment.\n\
             [undo]\nsize = '16MiB'\n\
             [backup]\ncommand = '/bin/copy --to ftp://u:zqxbackup@h'\n\
             [notify]\ncommand = '{at}/notify' # zqxbeside\n\
             [service]\nmount = {{ db = '/srv/db' }}\nprobe = 'command:mysql -pzqxprobe'\n\
             calls = 'command:PW=zqxcalls count'\nprovider = '{at}/provider zqxargument'\n\
             [web]\nlisten = '0.0.0.0:9784'\nphones = \"list \\u007aqxphones\"\n\
             cert = '{at}/%n.pem'\nkey = '{at}/%n.key'\n\
             [web.passwords]\nanna = '$argon2id$v=19$m=8,t=1,p=1$zqxsalt0$zqxhash0'\n\
             [[web.service]]\nname = 'sip'\nstatus = 'ask zqxstatus'\nstart = 'go zqxstart'\n\
             stop = 'end zqxstop'\n"
        )
    });
    let config = Config::load(scene.cluster.config()).unwrap_or_else(|error| panic!("{error}"));
    let planted = "zqxnote zqxkeya zqxkeyc zqxcloud zqxrepo zqxrestic zqx&ipmi zqxhook zqxscript \
                   zqxcomment zqxbackup zqxbeside zqxprobe zqxcalls zqxargument zqxphones zqxsalt0 \
                   zqxhash0 zqxstatus zqxstart zqxstop zqxenv zqxproxy";
    let echo =
        format!("{planted} {secret} {old_secret} password=zqxunknown https://u:zqxurl@h/zqxpath");
    let event = Event::command("pbx", "anna", "start sip", &format!("refused: {echo}"));
    history::add(&config.nodes[1], &event).expect("added");
    let journal = [
        ("repld", format!("the probe fails: {echo}")),
        ("curl", "zqxoutput".to_owned()),
    ];
    let assert_clean = |files: &BTreeMap<String, String>| {
        for secret in [MARK, &secret, &old_secret] {
            assert_lacks(files, secret);
        }
    };

    // The nodes run without the new secret, so they refuse the tools, which then read the files.
    scene.cluster.kill(2).expect("killed");
    let (files, stderr) = collect(&scene, &journal);
    assert_clean(&files);
    assert_eq!(stderr, "");
    for host in ["pbx-a", "pbx-b", "pbx-c"] {
        let path = |name| format!("{host}/{name}");
        assert_has(
            &files,
            &[
                (&path("versions.txt"), "feature level"),
                (&path("check.txt"), "ok "),
                (&path("config.toml"), "probe = \"command:mysql [removed]\""),
                (
                    &path("journal.log"),
                    "repld: the probe fails: [removed] [removed]",
                ),
                (
                    &path("kernel.log"),
                    "curl: [the lines of other programs are left out]",
                ),
                ("events.txt", &format!("{host}  repld started")),
            ],
        );
    }
    assert_has(
        &files,
        &[
            ("status.txt", "pbx-b"),
            ("status.json", "\"verdict\""),
            ("events.json", "refused: [removed]"),
            ("pbx-a/status.txt", "pbx on pbx-a: Primary"),
            ("pbx-a/running-config.toml", "[[volume]]"),
            ("pbx-c/status.txt", "[exit status: 3]"),
        ],
    );

    // The error of a config quotes the value, and only the running `repld` still names the hosts.
    edit_config(&scene, |text| text + "[tls]\nsecret = 'zqxmisplaced'\n");
    let journal = [(
        "repld",
        "cannot reload: zqxmisplaced zqxprobe zqxhook zqxkeya".to_owned(),
    )];
    let (files, _) = collect(&scene, &journal);
    assert_lacks(&files, "zqxmisplaced");
    assert_lacks(&files, "zqxprobe");
    assert_has(
        &files,
        &[
            ("pbx-b/config.toml", "has an error on line"),
            ("pbx-b/check.txt", "[removed]"),
            ("missing.txt", "the events of pbx-c"),
        ],
    );

    // Without a `repld`, a text that is not TOML leaves only this host.
    edit_config(&scene, |text| text + "zqxsyntax = = [\n");
    scene.cluster.kill(0).expect("killed");
    let (files, stderr) = collect(&scene, &[journal[0].clone(), ("repld", "zqxsyntax".into())]);
    assert_clean(&files);
    assert_has(
        &files,
        &[
            ("pbx-a/check.txt", "is not TOML"),
            ("pbx-a/journal.log", "cannot reload"),
        ],
    );
    assert!(
        stderr.contains("the archive lacks the other hosts"),
        "{stderr}"
    );
}

#[test]
fn an_existing_file_is_not_replaced() {
    let scene = Scene::configured(small());
    let config = scene.cluster.config().to_str().expect("text");
    let refused = scene
        .cluster
        .ctl(0, &["incident", config], BOUND)
        .expect("replctl runs");
    assert_eq!(refused.code, exit::FAILED, "{}", refused.message());
    Config::load(scene.cluster.config()).expect("the same file");
}

#[test]
fn the_events_of_all_hosts_have_one_order_and_name_who_acted() {
    let mut scene = Scene::serving(small());
    edit_config(&scene, |text| text + "[scrub]\nevery = '3d'\n");
    scene.cluster.expect_done(1, &["adjust"]).expect("adjusted");
    let adjusted = await_event(&mut scene, 1, "command", "adjust");
    assert_eq!(
        (&adjusted["outcome"], &adjusted["result"]),
        (&json!("done"), &json!("changed: [scrub]"))
    );
    await_event(&mut scene, 1, "by", "replctl adjust)");
    // This verb acts over the replication addresses, and the config gives it no service.
    let order = scene
        .cluster
        .ctl(2, &["maintenance", "on"], BOUND)
        .expect("replctl runs");
    assert_eq!(order.code, exit::FAILED);
    assert_eq!(
        await_event(&mut scene, 2, "by", "replctl maintenance)")["command"],
        "maintenance on"
    );
    scene.cluster.expect_done(0, &["demote"]).expect("demoted");
    await_event(&mut scene, 0, "by", "replctl demote)");
    scene.cluster.kill(0).expect("killed");

    let all = events(&scene, 1, &["--all"]);
    assert!(all.is_sorted_by_key(|event| event["time"].as_str().map(str::to_owned)));
    let command = |event: &Value| {
        Some(format!(
            "{} {}",
            event["node"].as_str()?,
            event["changes"]["command"].as_str()?
        ))
    };
    let mut commands = Vec::from_iter(all.iter().filter_map(command));
    commands.dedup();
    assert_eq!(
        commands,
        [
            "pbx-a promote",
            "pbx-b adjust",
            "pbx-c maintenance on",
            "pbx-a demote"
        ]
    );
    assert!(events(&scene, 1, &["--all", "--since", "2999-01-01T00:00:00Z"]).is_empty());
    assert!(
        events(&scene, 1, &["--since", "1h"])
            .iter()
            .all(|event| event.get("node").is_none())
    );
    let told = scene
        .cluster
        .expect_done(2, &["events", "--all", "--readable"]);
    let told = told.expect("events").stdout;
    assert!(
        told.contains("replctl adjust): adjust: done (changed: [scrub])"),
        "{told}"
    );

    // A running node needs no login, which here would be a `replctl` with the same config.
    let data_dir = scene.cluster.data_dir(2).to_str().expect("text").to_owned();
    edit_config(&scene, |text| {
        text.replace(
            &format!("data_dir = \"{data_dir}\""),
            "data_dir = \"/nonexistent\"",
        )
    });
    assert!(
        events(&scene, 1, &["--all"])
            .iter()
            .any(|event| event["node"] == "pbx-c")
    );
}

#[test]
fn an_outage_under_pacemaker_is_recorded_when_all_resources_run_again() {
    let mut scene = Scene::serving(small());
    let config = Config::load(scene.cluster.config()).expect("the config");
    // The stand-in for replicator-pacemaker@ on pbx-b, with the number of its answers.
    let state = Arc::new(Mutex::new((View::default(), 0)));
    let listener =
        UnixListener::bind(pacemaker::socket(&config.nodes[1].run_dir)).expect("a socket");
    let shared = Arc::clone(&state);
    std::thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let mut state = shared.lock().expect("no panic");
            let answer = serde_json::to_vec(&Ok::<_, NoView>(&state.0)).expect("JSON");
            let _ = client.write_all(&answer);
            state.1 += 1;
        }
    });
    let show = |missing: &[&str]| {
        let view = View {
            promoted: Some("pbx-b".into()),
            missing: missing.iter().map(|&name| name.into()).collect(),
            ..View::default()
        };
        *state.lock().expect("no panic") = (view, 0);
    };
    scene.await_status(1, "it hears the Primary", |s| s.primary.is_some());
    scene.cluster.kill(0).expect("killed");
    scene.promote(1);
    show(&["asterisk"]);
    let asked = scene.cluster.wait("repld asks again", BOUND, |_| {
        let count = state.lock().expect("no panic").1;
        Ok(if count >= 3 {
            Ok(())
        } else {
            Err(format!("{count} times"))
        })
    });
    asked.unwrap_or_else(|error| panic!("{error}"));
    let is_outage = |event: &&Value| event["changes"].get("outage").is_some();
    assert_eq!(events(&scene, 1, &["--all"]).iter().find(is_outage), None);
    show(&[]);
    let outage = await_event(
        &mut scene,
        1,
        "outage",
        "the service moved from pbx-a to pbx-b",
    );
    assert!(
        outage["outage"]
            .to_string()
            .contains("pbx-a stopped answering"),
        "{outage}"
    );
    assert!(
        outage["outage_ms"].as_u64() >= Some(1000) && outage["service"] == "moved",
        "{outage}"
    );

    scene.cluster.expect_done(1, &["demote"]).expect("demoted");
    scene.promote(2);
    assert_eq!(
        events(&scene, 1, &["--all"])
            .iter()
            .filter(is_outage)
            .count(),
        1
    );
}
