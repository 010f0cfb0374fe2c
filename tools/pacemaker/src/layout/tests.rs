use repl_testing::assert_contains;

use super::*;
use crate::shells;

/// Returns the layout of the guide.
pub(crate) fn example() -> Layout {
    Layout {
        resource: "pbx".into(),
        config_file: "/etc/replicator/pbx.toml".into(),
        repld_unit: Some("repld@pbx".into()),
        socket: "/run/replicator/pbx/nbd.sock".into(),
        mounts: vec![Mount {
            volume: "data".into(),
            device: "/dev/nbd0".into(),
            directory: "/srv/pbx".into(),
            block_bytes: None,
        }],
        fs_type: "ext4".into(),
        addresses: vec!["192.168.1.100/24".parse().unwrap()],
        routers: vec![[192, 168, 1, 254].into()],
        units: vec!["asterisk".into()],
        data_hosts: 3,
        ..Layout::default()
    }
}

fn unwrapped(layout: &Layout) -> String {
    shells::crm(&layout.configuration()).replace("\\\n    ", "")
}

#[test]
fn the_guide_shows_what_the_verb_prints() {
    let page = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../docs/guides/pacemaker.md"
    );
    let block = format!("```crm\n{}```", shells::crm(&example().configuration()));
    assert!(
        std::fs::read_to_string(page).unwrap().contains(&block),
        "{block}"
    );
}

#[test]
fn the_properties_have_the_names_of_the_version() {
    for (version, name) in [
        ([2, 1, 9], "stonith"),
        ([3, 0, 1], "stonith"),
        ([3, 0, 2], "fencing"),
    ] {
        let text = unwrapped(&Layout {
            names: Names::of(version),
            ..example()
        });
        assert_contains(&text, &[&format!("{name}-enabled=true {name}-timeout=60s")]);
    }
}

#[test]
fn ids_are_valid_and_differ_also_from_those_of_another_disk() {
    let units = ["postgresql@15-main", "3cx", "disk_rec"]
        .map(String::from)
        .into();
    let text = unwrapped(&Layout {
        resource: "rec".into(),
        units,
        ..example()
    });
    let group =
        "g_rec disk_rec files_rec address_rec source_rec postgresql_15-main p_3cx disk_rec_2 ";
    assert_contains(
        &text,
        &[
            group,
            "clone ms_repl_rec repl_rec",
            "systemd:postgresql@15-main",
        ],
    );
}

#[test]
fn each_ipv4_network_gets_one_source_address() {
    let addresses = [
        "192.168.1.100/24",
        "192.168.1.101/24",
        "10.9.8.7/16",
        "10.1.1.1/32",
        "fd00::1/64",
    ];
    let addresses = addresses.map(|text| text.parse().unwrap()).into();
    let text = unwrapped(&Layout {
        addresses,
        ..example()
    });
    assert_eq!(text.matches("IPsrcaddr").count(), 2);
    assert_contains(
        &text,
        &["ipaddress=10.9.8.7 cidr_netmask=16 destination=10.9.0.0/16"],
    );
}

#[test]
fn a_list_of_names_stays_one_word_in_the_shell() {
    let layout = Layout {
        renamed: vec!["a.lan:a".into(), "b.lan:b".into()],
        ..example()
    };
    assert_contains(
        &shells::pcs(&layout.configuration(), [0, 12, 0]),
        &[r#"pcmk_host_map="a.lan:a;b.lan:b""#],
    );
}
