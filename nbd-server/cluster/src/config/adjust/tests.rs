use std::path::Path;

use replicator::meta::config::Name;
use replicator::meta::volumes::VolumeRecord;

use super::*;

const FILE: &str = r#"
resource = "pbx"
[[node]]
name = "a"
address = "127.0.0.1:7001"
data_dir = "/data"
run_dir = "/run/pbx"
[[node]]
name = "c"
address = "127.0.0.1:7003"
data_dir = "/data"
run_dir = "/run/pbx"
[[node]]
name = "d"
address = "127.0.0.1:7004"
data_dir = "/data"
run_dir = "/run/pbx"
[[volume]]
name = "db"
size = "1GiB"
[journal]
size = "64MiB"
[policy]
lease_ms = 1000
"#;

const B: &str = "[[node]]\nname = \"b\"\naddress = \"127.0.0.1:7002\"\ndata_dir = \"/data\"\nrun_dir = \"/run/pbx\"\n";

fn parsed(text: &str) -> Config {
    Config::parse(Path::new("pbx.toml"), text).unwrap()
}

fn volumes() -> Volumes {
    let name = Name::from("db").unwrap();
    let bytes = 1 << 30;
    [VolumeRecord { name, bytes }].into_iter().collect()
}

fn adjusted(running: &Config, text: &str) -> Result<Adjustment, String> {
    running.adjusted(0, &volumes(), parsed(text))
}

fn names(config: &Config) -> Vec<&str> {
    config.nodes.iter().map(|n| n.name.as_str()).collect()
}

#[test]
fn the_same_file_changes_nothing() {
    let running = parsed(FILE);
    let same = adjusted(
        &running,
        &FILE.replace("[[node]]", "\n[[node]] # as before"),
    )
    .unwrap();
    assert_eq!((same.changed, same.restart), (vec![], vec![]));
    assert_eq!(same.config.nodes, running.nodes);
}

#[test]
fn nodes_keep_their_indexes_and_the_digest_matches_the_file() {
    let running = parsed(FILE);
    let with_b = format!("{FILE}{B}");
    let more = adjusted(&running, &with_b).unwrap();
    assert_eq!(names(&more.config), ["a", "c", "d", "b"]);
    assert_eq!(more.changed, ["b is new"]);
    assert_eq!(more.config.digest(), parsed(&with_b).digest());
    assert_eq!(more.config.peers_of(0), [3, 1, 2]);

    let without_c = with_b.replace("\"c\"", "\"e\"");
    let less = adjusted(&more.config, &without_c).unwrap();
    assert_eq!(names(&less.config), ["a", "c", "d", "b", "e"]);
    assert_eq!(less.changed, ["c is gone", "e is new"]);
    assert_eq!(less.config.digest(), parsed(&without_c).digest());
    assert_eq!(less.config.peers_of(0), [3, 2, 4]);

    let back = adjusted(&less.config, &with_b).unwrap();
    assert_eq!(back.changed, ["c is back", "e is gone"]);
    assert_eq!(back.config.digest(), parsed(&with_b).digest());
    // The two node lists are enough to translate node numbers.
    let numbers = parsed(&with_b)
        .node_list()
        .translate(&back.config.node_list());
    let of = |n| {
        numbers
            .unwrap()
            .of(replicator::types::NodeId(n))
            .map(|n| n.0)
    };
    assert_eq!(
        [0, 1, 2, 3, 4].map(of),
        [Some(0), Some(2), Some(3), Some(1), None]
    );
}

#[test]
fn settings_that_need_a_restart_keep_their_running_values() {
    let running = parsed(FILE);
    let text = FILE
        .replace("/data", "/other")
        .replace(
            "lease_ms = 1000",
            "lease_ms = 2000\nack = \"all\"\nmemory = \"1GiB\"",
        )
        .replace("127.0.0.1:7003", "127.0.0.1:8003")
        .replace("size = \"1GiB\"", "size = \"1GiB\"\nstore = \"/dev/db\"");
    let Adjustment {
        config,
        changed,
        restart,
    } = adjusted(&running, &text).unwrap();
    let expected = ["c has the address 127.0.0.1:8003", "lease_ms", "ack"];
    assert_eq!(changed, expected);
    assert_eq!(restart, ["data_dir", "store of volume db", "memory"]);
    assert_eq!(config.nodes[0].data_dir, Path::new("/data"));
    assert_eq!(
        config.nodes[0].store_path(&config.volumes[0]),
        Path::new("/data/db.img")
    );
    assert_eq!(config.policy.lease_ms, 2000);
    assert_eq!(config.policy.memory_bytes, running.policy.memory_bytes);
    // Every reload reports the pending changes again until the restart.
    assert_eq!(adjusted(&config, &text).unwrap().restart, restart);
    assert_eq!(
        adjusted(&config, &text).unwrap().changed,
        Vec::<String>::new()
    );
}

#[test]
fn a_file_that_this_node_cannot_use_is_refused() {
    let running = parsed(FILE);
    let refused = |from: &str, to: &str| adjusted(&running, &FILE.replace(from, to)).unwrap_err();
    assert!(refused("\"pbx\"", "\"other\"").contains("resource other"));
    assert!(refused("\"a\"", "\"b\"").contains("no longer lists this node, a"));
    let mut config = running.clone();
    for n in 0..5 {
        let next = format!("{FILE}{}", B.replace("\"b\"", &format!("\"n{n}\"")));
        config = adjusted(&config, &next).unwrap().config;
    }
    let refused = adjusted(&config, &format!("{FILE}{B}")).unwrap_err();
    assert!(refused.contains("restart repld"), "{refused}");
}

#[test]
fn an_address_that_overlaps_the_current_one_needs_a_restart() {
    let with = |address: &str| {
        let listen = format!("name = \"a\"\nnbd_listen = \"{address}\"");
        let text = FILE.replace("name = \"a\"", &listen);
        format!("tls = {{ insecure = true }}\n{text}")
    };
    let running = parsed(&with("0.0.0.0:10809"));
    let part = adjusted(&running, &with("127.0.0.1:10809")).unwrap();
    assert_eq!(
        (part.changed, part.restart),
        (vec![], vec!["nbd_listen".to_owned()])
    );
    assert_eq!(part.config.nodes, running.nodes);
    let other = adjusted(&running, &with("127.0.0.1:10810")).unwrap();
    assert_eq!(
        (other.changed, other.restart),
        (vec!["nbd_listen".to_owned()], vec![])
    );
}

#[test]
fn open_metrics_keep_their_token_until_the_restart_that_closes_them() {
    let with = |digit: &str| {
        let hash = digit.repeat(64);
        format!("{FILE}[metrics]\nlisten = '0.0.0.0:9783'\ntoken_sha256 = '{hash}'")
    };
    let running = parsed(&with("1"));
    let local = format!("{FILE}[metrics]\nlisten = '127.0.0.1:9783'");
    let closed = adjusted(&running, &local).unwrap();
    assert_eq!(closed.restart, ["[metrics]"]);
    assert_eq!(closed.config.nodes[0], running.nodes[0]);
    assert_eq!(
        adjusted(&running, &with("2")).unwrap().changed,
        ["[metrics]"]
    );
}

#[test]
fn each_setting_is_reported_by_itself_and_applies_at_its_time() {
    let running = parsed(FILE);
    for (more, name, is_deferred) in [
        ("on_no_quorum = \"io-error\"", "on_no_quorum", false),
        ("disk_timeout_ms = 1001", "disk_timeout_ms", false),
        ("drop_after_ms = 3001", "drop_after_ms", false),
        (
            "disconnect_clients_after_ms = 5000",
            "disconnect_clients_after_ms",
            false,
        ),
        ("[scrub]\nevery = \"3d\"", "[scrub]", false),
        ("[tls]\ninsecure = true", "[tls]", false),
        ("[notify]\ncommand = \"/n\"", "[notify]", false),
        (
            "[service]\nmount = { db = \"/srv/pbx\" }",
            "[service]",
            false,
        ),
        ("[watchdog]\ndevice = \"/w\"", "[watchdog]", true),
        (
            "[failover]\ncommand = \"/pbx\"",
            "[failover] (run replctl restart)",
            true,
        ),
    ] {
        let found = adjusted(&running, &format!("{FILE}{more}\n")).unwrap();
        let (reported, other) = match is_deferred {
            true => (found.restart, found.changed),
            false => (found.changed, found.restart),
        };
        assert_eq!((reported, other), (vec![name.to_owned()], vec![]));
        assert_eq!(found.config == running, is_deferred, "{name}");
    }
}

#[test]
fn an_existing_volume_keeps_its_store_and_a_future_one_does_not() {
    let with_rec = |store: &str| {
        format!("{FILE}[[volume]]\nname = \"rec\"\nsize = \"1GiB\"\nstore = \"{store}\"\n")
    };
    let store = |config: &Config, name| config.nodes[0].store_path(&Volume::named(name, 0));
    let running = parsed(&with_rec("/old").replace("\"db\"", "\"db\"\nstore = \"/db\""));
    let config = adjusted(&running, &with_rec("/new").replace("\"db\"", "\"other\""))
        .unwrap()
        .config;
    assert_eq!(
        [store(&config, "db"), store(&config, "rec")],
        ["/db", "/new"].map(Path::new)
    );
}

#[test]
fn a_removed_node_with_another_role_stays_away_until_a_restart() {
    let (with_b, as_witness) = (
        format!("{FILE}{B}"),
        format!("{FILE}{B}role = \"witness\"\n"),
    );
    assert!(adjusted(&parsed(&with_b), &as_witness).is_err());
    let without = adjusted(&parsed(&with_b), FILE).unwrap().config;
    assert!(
        adjusted(&without, FILE).unwrap().changed.is_empty(),
        "it is gone only once"
    );
    let back = adjusted(&without, &as_witness).unwrap();
    assert_eq!(
        (back.config.peers_of(0), back.restart.len()),
        (vec![2, 3], 1)
    );
}

#[test]
fn each_path_of_this_node_waits_for_a_restart_and_the_other_settings_do_not() {
    let running = parsed(FILE);
    let web = "[web]\nlisten = '[::1]:1'\npasswords = { a = '$argon2id$v$m$s$h' }";
    for (after, more, name, is_deferred) in [
        ("/run/pbx", "2", "run_dir", true),
        (
            "[journal]",
            "\ndevice = '/j'",
            "device under [journal]",
            true,
        ),
        ("1000\n", web, "[web]", false),
        ("1000\n", "[metrics]\nlisten = '/m'", "[metrics]", false),
        (
            "1000\n",
            "resync_without_room = 'in-place'",
            "resync_without_room",
            false,
        ),
        (
            "[[volume]]",
            "\nread_only = true",
            "volume db is read-only",
            false,
        ),
    ] {
        let found = adjusted(&running, &FILE.replace(after, &format!("{after}{more}"))).unwrap();
        let (reported, other) = match is_deferred {
            true => (found.restart, found.changed),
            false => (found.changed, found.restart),
        };
        assert_eq!((reported, other), (vec![name.to_owned()], vec![]));
        let paths = |node: &Node| (node.run_dir.clone(), node.journal_path());
        assert_eq!(paths(&found.config.nodes[0]), paths(&running.nodes[0]));
    }
}

#[test]
fn a_fence_handler_applies_at_once_and_the_daemon_of_a_witness_does_not() {
    use crate::fixtures::Site;
    let pair = Site::new("ab");
    let found = pair
        .config
        .adjusted(0, &volumes(), pair.with("[fencing]\nhandler = '/h'\n"));
    assert_eq!(found.unwrap().changed, ["[fencing]"]);

    let running = Site::new("abw").config;
    let mut file = running.clone();
    file.nodes[2].daemon = crate::config::Daemon::ReplWitness;
    let found = running.adjusted(0, &volumes(), file).unwrap();
    assert_eq!(found.restart, ["daemon of w"]);
    assert_eq!(found.config, running);
}
