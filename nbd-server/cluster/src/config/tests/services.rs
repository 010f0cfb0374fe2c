//! Tests of the optional tables: `[fencing]`, `[watchdog]`, `[notify]`, `[failover]` and `[web]`.

use super::*;
use crate::config::{Node, WebRead};

#[test]
fn fencing_and_the_watchdog_are_off_unless_configured() {
    let small = parse(SMALL).unwrap();
    assert_eq!((&small.fence_peer, &small.watchdog), (&None, &None));
    assert_eq!(small.policy.disconnect_clients_after_ms, 0);

    let all = format!(
        "{SMALL}[policy]\ndisconnect_clients_after_ms = 9000\n[fencing]\nhandler = \"/h\"\ntimeout_ms = 9000\n\
         [watchdog]\ndevice = \"/dev/watchdog\"\n"
    );
    let all = parse(&all).unwrap();
    let fence_peer = all.fence_peer.unwrap();
    assert_eq!(fence_peer.handler, Path::new("/h"));
    assert_eq!(fence_peer.timeout.as_secs(), 9);
    assert_eq!(all.watchdog.unwrap().after.as_secs(), 5);
    assert_eq!(all.policy.disconnect_clients_after_ms, 9000);

    let third = "[[node]]\nname = \"c\"\naddress = \"127.0.0.1:7003\"\ndata_dir = \"/d/%n\"\nrun_dir = \"/r/%n\"\n";
    for (more, expected) in [
        (
            "[fencing]\nhandler = \"h\"\n".to_owned(),
            "pbx.toml:18: handler",
        ),
        ("[fencing]\n".to_owned(), "handler"),
        (
            format!("{third}[fencing]\nhandler = \"/h\"\n"),
            "exactly two data nodes",
        ),
        (
            "[policy]\non_no_quorum = \"io-error\"\n[fencing]\nhandler = \"/h\"\n".to_owned(),
            "suspend-io",
        ),
        (
            "[fencing]\nhandler = \"/h\"\ntimeout_ms = 9\n".to_owned(),
            "use 1000 to 3600000",
        ),
        (
            "[watchdog]\ndevice = \"/d\"\nafter_ms = -1\n".to_owned(),
            "use 0 to 3600000",
        ),
        (
            "[policy]\ndisconnect_clients_after_ms = 9999999\n".to_owned(),
            "use 0 to 3600000",
        ),
    ] {
        let refused = parse(&format!("{SMALL}{more}")).unwrap_err();
        assert!(refused.contains(expected), "{refused}");
    }
}

#[test]
fn the_notify_command_has_a_delay_and_a_timeout() {
    assert_eq!(parse(SMALL).unwrap().notify, None);
    let notify = |text: &str| parse(&format!("{SMALL}[notify]\n{text}\n"));
    let plain = notify("command = \"/n\"").unwrap().notify.unwrap();
    assert_eq!(plain.command, Path::new("/n"));
    assert_eq!((plain.after.as_secs(), plain.timeout.as_secs()), (10, 30));
    let times = notify("command = \"/n\"\nafter_ms = 0\ntimeout_ms = 2000").unwrap();
    let times = times.notify.unwrap();
    assert_eq!((times.after.as_secs(), times.timeout.as_secs()), (0, 2));
    for (text, expected) in [
        ("", "command = \"/usr/local/sbin/notify\""),
        ("command = \"mail root\"", "command"),
        ("command = \"/n\"\nafter_ms = -1", "use 0 to 3600000"),
        ("command = \"/n\"\ntimeout_ms = 9", "use 1000 to 3600000"),
        ("command = \"/n\"\nto = \"root\"", "to"),
    ] {
        let refused = notify(text).unwrap_err();
        assert!(refused.contains(expected), "{refused}");
    }
}

#[test]
fn a_service_is_a_command_or_a_unit_and_not_both() {
    assert_eq!(parse(SMALL).unwrap().failover, None);
    let failover = |text: &str| parse(&format!("{SMALL}[failover]\n{text}\n"));
    let unit = failover("unit = \"pbx@1.target\"")
        .unwrap()
        .failover
        .unwrap();
    assert_eq!(unit.service, Service::Unit("pbx@1.target".into()));
    assert_eq!(
        (unit.start_delay.as_millis(), unit.stop_timeout.as_secs()),
        (1500, 60)
    );
    for (more, after_ms) in [
        ("", 500),
        ("[policy]\ndisconnect_clients_after_ms = 0\n", 0),
    ] {
        let config = parse(&format!("{SMALL}{more}[failover]\nunit = \"pbx.target\"\n"));
        assert_eq!(config.unwrap().policy.disconnect_clients_after_ms, after_ms);
    }
    let command = failover("command = \"/c\"\nstart_delay_ms = 250").unwrap();
    let command = command.failover.unwrap();
    assert_eq!(command.service, Service::Command("/c".into()));
    assert_eq!(command.start_delay.as_millis(), 250);
    let stored = failover("command = \"/c\"\nstart_delay_ms = 250\nearly = true").unwrap();
    assert_eq!(stored.failover, Some(command), "the key has no effect");
    for (text, expected) in [
        ("", "unit"),
        ("command = \"c\"", "command"),
        ("unit = \"--now\"", "the name of a unit"),
        ("unit = \"pbx\"", "the name of a unit"),
        ("unit = \"a b.target\"", "the name of a unit"),
        (
            "command = \"/c\"\nunit = \"p.target\"",
            "command is also set",
        ),
        ("unit = \"p.target\"\nstop_timeout_ms = 1", "use 100 to"),
    ] {
        let refused = failover(text).unwrap_err();
        assert!(refused.contains(expected), "{refused}");
    }
}

const HASH: &str =
    "$argon2id$v=19$m=19456,t=2,p=1$c2FsdHNhbHRzYWx0$aGFzaGhhc2hoYXNoaGFzaGhhc2hoYXNo";

#[test]
fn every_node_serves_the_page_and_nodes_on_one_host_get_separate_ports() {
    let small = parse(SMALL).unwrap();
    assert_eq!((&small.web, small.nodes[0].web_listen), (&None, None));
    let web = |first: &str, more: &str| {
        let text = format!("{SMALL}[web]\n{first}\n[web.passwords]\nanna = \"{HASH}\"\n{more}");
        parse(&text)
    };
    let config = web("listen = \"127.0.0.1:9784\"", "").unwrap();
    let listens: Vec<_> = config.nodes.iter().map(|n| n.web_listen.unwrap()).collect();
    assert_eq!(
        listens.iter().map(|l| l.port()).collect::<Vec<_>>(),
        [9784, 9785]
    );
    assert_eq!(config.nodes[1].web_address(), Some(listens[1]));
    let page = config.web.unwrap();
    assert_eq!((page.read, &page.phones), (WebRead::Login, &None));
    assert_eq!(page.passwords, [("anna".to_owned(), HASH.to_owned())]);

    let services = "[[web.service]]\nunit = \"asterisk.service\"\n\
        [[web.service]]\nname = \"proxy\"\nstatus = \"proxyctl status\"\nstop = \"proxyctl stop\"\n";
    let page = web(
        "listen = \"127.0.0.1:9784\"\nread = \"anyone\"\nphones = \"cat /p\"",
        services,
    );
    let page = page.unwrap().web.unwrap();
    let names: Vec<_> = page.services.iter().map(|s| s.name.as_str()).collect();
    assert_eq!(
        (names, page.read),
        (vec!["asterisk", "proxy"], WebRead::Anyone)
    );

    let open = SMALL.replace("127.0.0.1:7001", "10.0.0.1:7789") + "[tls]\ninsecure = true\n";
    let open = open.replace("127.0.0.1:7002", "10.0.0.2:7789");
    let passwords = format!("[web.passwords]\nanna = \"{HASH}\"\n");
    let open = |listen: &str| parse(&format!("{open}[web]\nlisten = \"{listen}\"\n{passwords}"));
    let nodes = open("0.0.0.0:9784").unwrap().nodes;
    let address = |node: &Node| node.web_address().unwrap().to_string();
    assert_eq!(
        [address(&nodes[0]), address(&nodes[1])],
        ["10.0.0.1:9784", "10.0.0.2:9784"]
    );
    assert_eq!(open("127.0.0.1:9784").unwrap().nodes[0].web_address(), None);

    for (listen, more, expected) in [
        ("10.0.0.1:9784", "", "the same on every host"),
        ("127.0.0.1:7001", "", "already used"),
        (
            "127.0.0.1:9784",
            "bert = \"secret\"",
            "--hash-password bert",
        ),
        ("127.0.0.1:9784", "\"<b>\" = \"x\"", "is not a valid name"),
        (
            "127.0.0.1:9784",
            "[[web.service]]\nunit = \"a.service\"\nstop = \"x\"",
            "Remove unit",
        ),
        (
            "127.0.0.1:9784",
            "[[web.service]]\nstatus = \"x\"",
            "has no \"name\"",
        ),
        (
            "127.0.0.1:9784",
            "[[web.service]]\nunit = \"--now\"",
            "the name of a unit",
        ),
    ] {
        let refused = web(&format!("listen = \"{listen}\""), more).unwrap_err();
        assert!(refused.contains(expected), "{refused}");
    }
    let refused = parse(&format!("{SMALL}[web]\nlisten = \"127.0.0.1:9784\"\n")).unwrap_err();
    assert!(refused.contains("replctl web --hash-password"), "{refused}");
}
