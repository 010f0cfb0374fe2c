use super::*;
use crate::config::Config;
use crate::config::table::ENTRIES_MAX;
use crate::fixtures::Site;

const MOUNT: &str = "mount = { db = '/srv/pbx' }";

/// Parses a config with the volumes `db` and `calls`, and these lines under `[service]`.
fn parse(lines: &str) -> Checked<Config> {
    let site = Site::new("abw");
    let volumes = "volume = [{ name = 'calls', size = '64MiB' }, ";
    let text = site.text.replace("volume = [", volumes) + "[service]\n" + lines;
    let text = text.replace("SITE", site.path("").to_str().unwrap());
    Config::parse(Path::new("pbx.toml"), &text).map_err(|error| error.to_string())
}

#[test]
fn a_declared_service_implies_failover_and_keeps_the_order_of_its_units() {
    let config = parse(&format!(
        "{MOUNT}\naddress = ['192.0.2.10/24', '2001:db8::10/64']\n\
         units = ['mariadb', 'php8.2-fpm', 'a.timer']"
    ));
    let config = config.unwrap();
    let service = config.service.unwrap();
    assert_eq!(
        service.units,
        ["mariadb.service", "php8.2-fpm.service", "a.timer"]
    );
    assert_eq!(service.addresses[1].to_string(), "2001:db8::10/64");
}

#[test]
fn directories_live_on_the_first_mount_of_the_file_unless_they_name_a_volume() {
    for (directories, source) in [("['/x//y/']", "/b/x/y"), ("{ calls = ['/x'] }", "/a/x")] {
        let lines = format!("mount = {{ db = '/b', calls = '/a' }}\ndirectories = {directories}");
        let mounts = parse(&lines).unwrap().service.unwrap().mounts;
        let mount = mounts.iter().find(|m| !m.directories.is_empty()).unwrap();
        assert_eq!(mount.source_of(&mount.directories[0]).as_os_str(), source);
    }
}

#[test]
fn every_unit_is_essential_unless_a_probe_judges_the_service() {
    for (lines, expected) in [
        ("", [true; 2]),
        ("probe = 'sip:192.0.2.10'\nessential = 'a'", [true, false]),
    ] {
        let config = parse(&format!("{MOUNT}\nunits = ['a', 'b']\n{lines}")).unwrap();
        let service = config.service.unwrap();
        assert_eq!(
            ["a.service", "b.service"].map(|unit| service.is_essential(unit)),
            expected
        );
    }
}

#[test]
fn failover_may_still_set_the_times() {
    let config = parse(&format!("{MOUNT}\n[failover]\nstop_timeout_ms = 700")).unwrap();
    assert_eq!(config.failover.unwrap().stop_timeout.as_millis(), 700);
}

#[test]
fn the_phones_have_the_network_of_the_first_address_and_that_of_the_gateway() {
    let addresses = "address = ['192.0.2.10/24', '10.1.2.3/16', '2001:db8::10/64', '192.0.2.9/32', \
                     '10.1.9.9/16']";
    for (keys, phones, others) in [
        ("", 2, "10.1.0.0/16 2 None, 2001:db8::/64 1 None"),
        ("gateway = '10.1.0.1'", 4, "2001:db8::/64 1 None"),
        (
            "gateway = '203.0.113.1'\nother_gateways = ['10.7.0.1', '10.1.0.1']",
            2,
            "10.1.0.0/16 2 Some(10.1.0.1), 2001:db8::/64 1 None, 10.7.0.1/32 0 Some(10.7.0.1)",
        ),
    ] {
        let config = parse(&format!("{MOUNT}\n{addresses}\n{keys}")).unwrap();
        let service = config.service.unwrap();
        let describe = |n: Network| format!("{} {} {:?}", n.name, n.addresses.len(), n.gateway);
        let found = Vec::from_iter(service.other_networks().into_iter().map(describe));
        assert_eq!(found.join(", "), others);
        assert_eq!(service.phone_addresses().len(), phones, "{keys}");
    }
}

#[test]
fn each_mistake_is_refused_with_its_cause() {
    let many = format!("units = [{}]", "'a',".repeat(ENTRIES_MAX + 1));
    for (line, cause) in [
        ("address = '192.0.2.10'", "\"192.0.2.10/24\""),
        ("address = '192.0.2.10/33'", "prefix"),
        ("address = '224.0.0.1/24'", "not a host's address"),
        ("address = '127.0.0.1/8'", "belongs to a"),
        ("address = ['192.0.2.1/24', '192.0.2.1/25']", "twice"),
        (
            "address = '192.0.2.1/24'\ngateway = '192.0.2.1'",
            "this cluster",
        ),
        ("other_gateways = ['127.0.0.1']", "this cluster"),
        ("other_gateways = ['router']", "not an IP address"),
        ("other_gateways = ['10.1.0.1', '10.1.0.1']", "same network"),
        (
            "address = '192.0.2.10/24'\nother_gateways = '192.0.2.1'",
            "phones' network",
        ),
        (
            "address = ['192.0.2.10/24', '10.1.0.9/16']\nother_gateways = ['10.1.0.1', '10.1.7.1']",
            "same network as 10.1.0.1",
        ),
        ("recover_calls = true", "needs freeswitch in units"),
        ("network_move_wait_ms = -1", "network_move_wait_ms"),
        ("interface = 'eth0:1'", "ip link"),
        ("units = ['a', 'a.service']", "twice"),
        ("units = 'mariadb asterisk'", "one unit"),
        ("units = ['--all']", "one unit"),
        ("units = ['repld@pbx']", "every host"),
        ("units = ['a']\nessential = ['b']", "not in units"),
        (&many, "the limit is 64"),
        ("directories = ['etc/asterisk']", "absolute"),
        ("directories = ['/x/../etc']", "absolute"),
        ("directories = ['/etc']", "would hide"),
        ("directories = ['SITE']", "would hide"),
        ("directories = ['/x/y', '/x']", "overlaps /x/y"),
        ("directories = ['/srv/pbx/x']", "overlaps /srv/pbx"),
        ("directories = { calls = ['/x'] }", "not mounted"),
        ("probe = 'tcp:192.0.2.10'", "tcp:IP:PORT"),
        ("probe = 'command: '", "not a probe"),
        ("prefer = 'w'", "one of a, b"),
        ("[failover]\nunit = 'a.target'", "[service]"),
        ("[failover]\ncommand = '/a'", "[service]"),
    ] {
        let error = parse(&format!("{MOUNT}\n{line}")).unwrap_err();
        assert!(error.contains(cause), "{line}: {error}");
    }
    assert!(
        parse("mount = { x = '/x' }")
            .unwrap_err()
            .contains("calls, db")
    );
    assert!(parse("mount = {}").is_err());
}

#[test]
fn only_sip_has_a_default_port() {
    for (text, full) in [
        ("sip:192.0.2.10", "sip:192.0.2.10:5060"),
        ("sip:192.0.2.10:5160", "sip:192.0.2.10:5160"),
        ("sip:[2001:db8::10]", "sip:[2001:db8::10]:5060"),
        ("sip:2001:db8::10", "sip:[2001:db8::10]:5060"),
        ("tcp:[::1]:80", "tcp:[::1]:80"),
    ] {
        assert_eq!(text.parse::<Probe>().unwrap().to_string(), full);
    }
}

#[test]
fn carry_refuses_the_files_of_the_host_and_yields_to_the_older_lists() {
    for paths in [
        "/etc",
        "/etc/shadow-",
        "/etc/ssh/x",
        "/opt/.ssh/id",
        "/root",
        "/etc/replicator/x",
        "/srv",
        "SITE",
        "/a', '/a/b",
    ] {
        let refusal = parse(&format!("{MOUNT}\ncarry = ['{paths}']")).unwrap_err();
        assert!(refusal.contains("carry: "), "{refusal}");
    }
    let config = parse(&format!(
        "{MOUNT}\ncarry = ['/a/x', '/b', '/c']\ndirectories = '/a'\nlocal = '/b'"
    ));
    assert_eq!(config.unwrap().service.unwrap().carry, [Path::new("/c")]);
}
