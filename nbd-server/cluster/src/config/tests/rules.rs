//! The limits of single settings, and the values that follow from a config.

use std::time::Duration;

use super::*;
use crate::config::{Daemon, is_name, programs};
use crate::fixtures::Site;
use crate::manager::config::failover;

const HASH: &str = "$argon2id$v=19$m=8,t=1,p=1$c2FsdA$aGFzaA";

/// `SMALL` with further tables.
fn with(tables: &str) -> Result<Config, String> {
    parse(&format!("{SMALL}{tables}\n"))
}

/// A page on all addresses, with further keys, and with `more` after its first password.
fn web(keys: &str, more: &str) -> String {
    format!("[web]\nlisten = '0.0.0.0:9784'\n{keys}\n[web.passwords]\nm = '{HASH}'\n{more}\n")
}

#[track_caller]
fn refused(result: Result<Config, String>, words: &str) {
    let error = result.unwrap_err();
    assert!(error.contains(words), "{error}");
}

#[test]
fn the_core_gets_every_setting_of_the_policy() {
    use replicator::types::NodeId;
    use replicator::{AckPolicy, OnNoQuorum, WithoutRoom};
    let site = Site::new("abw");
    let words = |core: &replicator::ReplicaConfig| (core.on_no_quorum, core.ack, core.without_room);
    let usual = (
        OnNoQuorum::SuspendIo,
        AckPolicy::Majority,
        WithoutRoom::Wait,
    );
    assert_eq!(words(&site.config.replica(0).unwrap()), usual);
    let config = site.with(
        "[policy]\non_no_quorum = 'io-error'\nack = 'all'\nresync_without_room = 'in-place'\n\
         lease_ms = 700\ndisk_timeout_ms = 800\ndrop_after_ms = 900\n",
    );
    let core = config.replica(1).unwrap();
    assert_eq!(
        words(&core),
        (OnNoQuorum::IoError, AckPolicy::All, WithoutRoom::InPlace)
    );
    assert_eq!((core.lease_ms, core.drop_after_ms), (700, 900));
    assert_eq!((core.me, core.witnesses), (NodeId(1), vec![NodeId(2)]));
    assert_eq!(config.policy.round_trip_max(), Duration::from_millis(350));
}

#[test]
fn verifications_are_from_one_second_to_ten_years_apart() {
    let every = |text: &str| with(&format!("[scrub]\nevery = '{text}'")).map(|c| c.scrub.every);
    for (text, seconds) in [
        ("1s", 1),
        ("2m", 120),
        ("3h", 10_800),
        ("3650d", 315_360_000),
    ] {
        assert_eq!(every(text), Ok(Some(Duration::from_secs(seconds))));
    }
    assert_eq!(every("off"), Ok(None));
    for text in ["0s", "3651d", "1w", "7", "1.5d"] {
        assert!(every(text).is_err(), "{text}");
    }
    assert_eq!(
        with("[scrub]\nrate = '8KiB'")
            .unwrap()
            .scrub
            .bytes_per_second,
        8192
    );
}

#[test]
fn names_and_units_have_their_own_characters_and_lengths() {
    for (length, is_valid) in [(63, true), (64, false)] {
        assert_eq!(is_name(&"a".repeat(length)), is_valid);
    }
    assert_eq!(
        ["0a._-", "_a", "-a", "a@b"].map(is_name),
        [true, false, false, false]
    );
    for (length, is_valid) in [(255, true), (256, false)] {
        assert_eq!(
            failover::is_unit(&format!("{}.b", "a".repeat(length - 2))),
            is_valid
        );
    }
    assert_eq!(
        ["a:-_\\@.b", "-a.b", ".a", "a/b.c"].map(failover::is_unit),
        [true, false, false, false]
    );
}

#[test]
fn a_fence_handler_needs_two_nodes_that_both_have_data() {
    for (names, is_accepted) in [("ab", true), ("a", false), ("aw", false), ("abw", false)] {
        let text = format!("{}[fencing]\nhandler = '/h'\n", Site::new(names).text);
        assert_eq!(parse(&text).is_ok(), is_accepted, "{names}");
    }
}

#[test]
fn all_three_programs_are_listed_with_their_keys() {
    let tables = "[failover]\ncommand = '/c'\n[fencing]\nhandler = '/h'\n[notify]\ncommand = '/n'";
    let expected = [
        ("[failover] command", "/c"),
        ("[fencing] handler", "/h"),
        ("[notify] command", "/n"),
    ];
    assert_eq!(
        Vec::from_iter(programs::in_config(&with(tables).unwrap())),
        expected.map(|(key, path)| (key, Path::new(path)))
    );
}

#[test]
fn the_longest_socket_path_has_107_bytes() {
    let path = |bytes: usize| format!("/{}", "x".repeat(bytes - 1));
    for (bytes, fits) in [(107, true), (108, false)] {
        let run_dir = path(bytes - "/admin.sock".len());
        assert_eq!(parse(&SMALL.replace("/r/%n", &run_dir)).is_ok(), fits);
        assert_eq!(
            with(&format!("[metrics]\nlisten = '{}'", path(bytes))).is_ok(),
            fits
        );
    }
}

#[test]
fn no_store_or_socket_takes_the_path_of_another_file() {
    let metrics = |path: &str| with(&format!("[metrics]\nlisten = '{path}'"));
    for name in ["meta", "lock", "sums", "stage", "journal", "db.img"] {
        let volume = format!("[[volume]]\nname = 'rec'\nsize = 4096\nstore = '/d/b/{name}'");
        refused(with(&volume), "would both use");
        refused(metrics(&format!("/d/b/{name}")), "would both use");
    }
    refused(metrics("/r/b/nbd.sock"), "the NBD socket");
    refused(with("device = '/d/b/meta'"), "the metadata");
}

#[test]
fn the_nbd_port_is_taken_for_metrics_and_the_page_but_hosts_may_share_a_wildcard() {
    let nbd = |address: &str, tables: &str| {
        let text = SMALL.replace("run_dir", &format!("nbd_listen = '{address}'\nrun_dir"));
        parse(&(text + tables))
    };
    nbd("0.0.0.0:9000", &web("", "")).unwrap();
    refused(nbd("127.0.0.1:9000", ""), "already used");
    refused(
        nbd("0.0.0.0:9000", "[metrics]\nlisten = '127.0.0.1:9000'"),
        "already used",
    );
    refused(nbd("0.0.0.0:9785", &web("", "")), "already used");
}

#[test]
fn a_page_collides_only_with_the_ports_of_its_own_host() {
    // Only the second node of 127.0.0.1 has its page on this port.
    let third =
        "[[node]]\nname = 'c'\naddress = '10.0.0.3:9785'\ndata_dir = '/d'\nrun_dir = '/r'\n";
    let nodes = with(&format!("{third}{}", web("", ""))).unwrap().nodes;
    let ports = Vec::from_iter(nodes.iter().map(|node| node.web_listen.unwrap().port()));
    assert_eq!(ports, [9784, 9785, 9784]);
    assert!(nodes[0].web_is_encrypted());
    let local = with(&web("", "").replace("0.0.0.0", "127.0.0.1")).unwrap();
    assert!(!local.nodes[0].web_is_encrypted());
}

#[test]
fn repl_witness_has_no_page_and_a_host_name_gives_no_address_for_one() {
    let witness = |keys: &str| {
        let node =
            format!("[[node]]\nname = 'w'\naddress = 'w.example:1'\nrole = 'witness'\n{keys}");
        with(&format!("{node}\n{}", web("", "")))
            .unwrap()
            .nodes
            .remove(2)
    };
    assert_eq!(witness("daemon = 'repl-witness'").web_listen, None);
    let named = witness("data_dir = '/d'\nrun_dir = '/r'");
    assert_eq!(
        (named.web_listen.is_some(), named.web_address()),
        (true, None)
    );
}

#[test]
fn the_page_has_at_most_64_users_and_32_services() {
    for (over, fits) in [(0, true), (1, false)] {
        let users = String::from_iter((1..64 + over).map(|n| format!("u{n} = '{HASH}'\n")));
        assert_eq!(with(&web("", &users)).is_ok(), fits);
        let service = |n| format!("[[web.service]]\nunit = 's{n}.service'\n");
        assert_eq!(
            with(&web("", &String::from_iter((0..32 + over).map(service)))).is_ok(),
            fits
        );
    }
    refused(
        with("[web]\nlisten = '0.0.0.0:9784'\n[web.passwords]"),
        "has 0 passwords",
    );
}

#[test]
fn each_incomplete_setting_of_the_page_is_refused() {
    let unit = "[[web.service]]\nunit = 'a.service'\n";
    for (keys, more, words) in [
        ("cert = '/c'", String::new(), "has no \"key\""),
        ("key = '/k'", String::new(), "has no \"cert\""),
        ("phones = ' '", String::new(), "phones"),
        ("", format!("{unit}start = 'x'"), "Remove unit"),
        ("", format!("{unit}status = 'x'"), "Remove unit"),
        ("", format!("{unit}{unit}"), "two services are named \"a\""),
        ("", format!("b = '{HASH}$x'"), "not a password hash"),
        ("", format!("b = '{HASH} '"), "not a password hash"),
        (
            "",
            format!("b = '{}'", HASH.replace("argon2id", "scrypt")),
            "not a password hash",
        ),
    ] {
        refused(with(&web(keys, &more)), words);
    }
    let page = with(&web("cert = '/%n.pem'\nkey = '/%n.key'", ""))
        .unwrap()
        .web
        .unwrap();
    assert_eq!(page.files("b"), Some(("/b.pem".into(), "/b.key".into())));
}

#[test]
fn each_missing_one_of_the_three_certificate_files_is_named() {
    for missing in ["ca", "cert", "key"] {
        let given = ["ca", "cert", "key"]
            .into_iter()
            .filter(|key| *key != missing);
        let lines = String::from_iter(given.map(|key| format!("{key} = '/x'\n")));
        refused(
            with(&format!("[tls]\n{lines}")),
            &format!("but {missing} is missing"),
        );
    }
}

#[test]
fn an_nbd_address_alone_puts_a_node_on_the_network() {
    let mut node = with("").unwrap().nodes.remove(0);
    for (address, is_network) in [("[::ffff:127.0.0.1]:1", false), ("0.0.0.0:1", true)] {
        node.nbd_listen = Some(address.parse().unwrap());
        assert_eq!(
            node.network_address(),
            node.nbd_listen.filter(|_| is_network)
        );
    }
}

#[test]
fn the_daemon_of_a_witness_is_in_the_digest_and_counts_until_the_witness_is_gone() {
    let mut config = Site::new("abw").config;
    let (digest, nodes) = (config.digest(), config.node_list());
    config.nodes[2].daemon = Daemon::ReplWitness;
    assert_ne!(config.digest(), digest);
    assert!(config.local_node("a").is_ok() && config.local_node("w").is_err());
    assert_eq!(config.repl_witness(), Some(&config.nodes[2]));
    config.nodes[2].gone = true;
    assert_eq!(config.repl_witness(), None);
    assert_ne!(config.node_list(), nodes);
}

#[test]
fn a_file_of_one_mib_is_read_and_one_more_byte_is_not() {
    let site = Site::new("a");
    let file = std::fs::File::create(&site.config.file).unwrap();
    for (bytes, is_read) in [(1 << 20, true), ((1 << 20) + 1, false)] {
        file.set_len(bytes).unwrap();
        assert_eq!(Config::read(&site.config.file).is_ok(), is_read);
    }
}

#[test]
fn the_first_unknown_key_is_named_and_a_swap_counts_as_one_mistake() {
    refused(
        with("[policy]\nzzzzzz = 1\nqqqqqq = 1"),
        "unknown key \"zzzzzz\"",
    );
    refused(with("[policy]\nakc = 1"), "did you mean \"ack\"");
    refused(with("[policy]\naxx = 1"), "valid keys are");
    refused(with("[policy]\nlease = 1"), "did you mean \"lease_ms\"");
}

#[test]
fn a_suggested_size_is_a_whole_number_of_blocks() {
    refused(parse(&SMALL.replace("\"64MiB\"", "100")), "; use 4KiB");
    let error = with("")
        .unwrap()
        .check_journal(Path::new("/j"), 12_287)
        .unwrap_err();
    assert!(
        error.to_string().contains("size = \"8KiB\" or less"),
        "{error}"
    );
    parse(&SMALL.replace("64MiB", "1024TiB")).unwrap();
}

#[test]
fn a_size_is_exact_in_a_config_and_rounded_to_the_nearest_tenth_for_display() {
    assert_eq!(size::format(3 << 19), "1536KiB");
    assert_eq!(size::parse("0.001953125MiB"), Ok(2048));
    assert_eq!([1075, 1076].map(size::text), ["1 KiB", "1.1 KiB"]);
}

#[test]
fn each_further_line_with_invisible_characters_counts_once() {
    let text =
        "a = '\u{ad}\u{ad}'\nb = '\u{2060}\u{3164}'\n# \u{ad}\nc = '\u{e4}'\nd = '\u{fe0f}'\n";
    let (line, _, more) = crate::config::text::invisible(text).unwrap();
    assert_eq!((line, more), (1, 2));
}

#[test]
fn an_error_quotes_only_the_ends_of_a_huge_value() {
    let huge = "\u{e9}x".repeat(300_000);
    for (tables, remedy) in [
        (format!("[scrub]\n'{huge}' = 1"), "valid keys are"),
        (format!("[notify]\ncommand = '{huge}'"), "absolute"),
    ] {
        let error = with(&tables).unwrap_err();
        assert!(
            error.len() < 1200 && error.contains(remedy),
            "{error:.2000}"
        );
    }
}
