//! Moves the `[service]` of a backup to a site with other hosts and addresses.

use std::net::IpAddr;
use std::path::Path;

use repl_base::Failure;
use repl_base::system::anchor::Anchor;
use repl_base::system::tree::{self, cannot};
use repl_cluster::config::Config;
use repl_cluster::host::bounded;
use repl_cluster::manager::config::service::{ServiceConfig, VirtualAddress};
use toml::{Table, Value};

use super::args::Network;
use crate::protect::job::say;

/// Each old virtual address, with the one that replaces it.
pub(super) type Moves = Vec<(IpAddr, IpAddr)>;

fn addresses(service: &Table) -> Vec<IpAddr> {
    let list = match service.get("address") {
        Some(Value::Array(list)) => list.clone(),
        one => Vec::from_iter(one.cloned()),
    };
    list.iter()
        .filter_map(|value| Some(value.as_str()?.parse::<VirtualAddress>().ok()?.ip))
        .collect()
}

/// Pairs the addresses that only the `old` config has with those that only `service` has.
pub(super) fn moves_to(old: &Table, service: &ServiceConfig) -> Moves {
    let before = old.get("service").and_then(Value::as_table);
    let before = before.map(addresses).unwrap_or_default();
    let after = Vec::from_iter(service.addresses.iter().map(|address| address.ip));
    let mut added = Vec::from_iter(after.iter().filter(|ip| !before.contains(ip)));
    let removed = before.iter().filter(|ip| !after.contains(ip));
    let pair = |old: &IpAddr| {
        let index = added.iter().position(|ip| ip.is_ipv4() == old.is_ipv4())?;
        Some((*old, *added.remove(index)))
    };
    removed.filter_map(pair).collect()
}

/// Returns the section for the hosts of `config`, if the `old` config has one.
pub(super) fn section(old: &Table, config: &Config, network: &Network) -> Option<(String, Moves)> {
    let mut service = old.get("service")?.as_table()?.clone();
    let before = addresses(&service);
    match &network.address[..] {
        [] => {}
        [one] if one == "none" => service.retain(|key, _| {
            !["address", "send_from_address", "interface", "probe"].contains(&key)
        }),
        [one] => drop(service.insert("address".into(), one.trim().into())),
        list => drop(service.insert("address".into(), list.to_vec().into())),
    }
    let after = addresses(&service);
    if before != after {
        service.remove("gateway");
        service.remove("other_gateways");
        service.remove("provider");
    }
    let moves = Moves::from_iter(
        before
            .into_iter()
            .zip(after)
            .filter(|(old, new)| old != new),
    );
    if let Some(Value::String(probe)) = service.get_mut("probe") {
        *probe = moved(probe, &moves);
    }
    service.retain(|key, value| match (key, value.as_str()) {
        ("prefer", Some(name)) => config.node(name).is_ok(),
        ("interface", Some(name)) => nix::net::if_::if_nametoindex(name).is_ok(),
        _ => true,
    });
    for (key, value) in [
        ("interface", &network.interface),
        ("provider", &network.provider),
        ("probe", &network.probe),
    ] {
        match value.as_deref() {
            Some("none") => service.remove(key),
            value => value.and_then(|value| service.insert(key.into(), value.into())),
        };
    }
    let mut text = "[service]\n".to_owned();
    for (key, value) in &service {
        text += &match value.as_array().filter(|_| key == "directories") {
            Some(list) => format!(
                "{key} = [\n{}]\n",
                String::from_iter(list.iter().map(|dir| format!("    {dir},\n")))
            ),
            None => format!("{key} = {value}\n"),
        };
    }
    text.extend(
        old.get("failover")
            .and_then(Value::as_table)
            .map(|keys| format!("\n[failover]\n{keys}")),
    );
    Some((text, moves))
}

/// Replaces the old addresses in `text`, but no longer address that contains one.
fn moved(text: &str, moves: &Moves) -> String {
    let (mut result, mut rest) = (String::new(), text);
    while let Some(next) = rest.chars().next() {
        let found = moves.iter().find_map(|(old, new)| {
            let is_part = |c: char| c.is_ascii_hexdigit() || c == '.' || c == ':' && old.is_ipv6();
            let after = rest.strip_prefix(&old.to_string())?;
            (!result.ends_with(is_part) && !after.starts_with(is_part))
                .then(|| (new.to_string(), after))
        });
        let (piece, after) = found.unwrap_or_else(|| (next.into(), &rest[next.len_utf8()..]));
        result += &piece;
        rest = after;
    }
    result
}

/// Changes the addresses that Asterisk listens on, because it could not bind the old ones. Names
/// the other lines that have an old address. `copy` has the files of the directory `shown`.
pub(super) fn rebind_asterisk(copy: &Path, shown: &Path, moves: &Moves) -> Result<(), Failure> {
    let mut files = Vec::new();
    tree::walk(copy, |path, file| {
        files.extend(
            (file.is_file() && path.extension() == Some("conf".as_ref())).then(|| path.to_owned()),
        );
        Ok(())
    })?;
    for path in files {
        let file = Anchor::open(&path).map_err(cannot("read", &path))?;
        let old = bounded::read(file.path()).map_err(cannot("read", &path))?;
        let mut new = Vec::<u8>::new();
        let name = shown.join(path.strip_prefix(copy).unwrap_or(&path));
        let name = repl_base::text::line(name.display());
        for (number, line) in (1..).zip(old.split_inclusive(|byte| *byte == b'\n')) {
            let (code, comment) =
                line.split_at(line.iter().position(|b| *b == b';').unwrap_or(line.len()));
            let text = String::from_utf8_lossy(code);
            let key = text.split('=').next().unwrap_or("").trim();
            let changed = moved(&text, moves);
            if changed == text {
                new.extend(line);
            } else if key == "bind" || key.ends_with("bindaddr") {
                say(&format!(
                    "      {}:{number} now has {}",
                    name,
                    changed.trim()
                ));
                new.extend([changed.as_bytes(), comment].concat());
            } else {
                say(&format!(
                    "      warning: {}:{number} still names the old address",
                    name
                ));
                new.extend(line);
            }
        }
        if new != old {
            std::fs::write(file.path(), new).map_err(cannot("write", &path))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_existing_service_moves_only_the_addresses_that_it_has_replaced() {
        let old = "[service]\naddress = ['10.0.0.1/8', '10.0.0.2/8', '10.0.0.3/8']";
        let now = ["fd00::1/64", "10.0.0.7/8", "10.0.0.1/8"];
        let service = ServiceConfig {
            addresses: now.map(|text| text.parse().unwrap()).into(),
            ..ServiceConfig::default()
        };
        let expected = [(IpAddr::from([10, 0, 0, 2]), IpAddr::from([10, 0, 0, 7]))];
        assert_eq!(moves_to(&old.parse().unwrap(), &service), expected);
    }

    #[test]
    fn a_new_address_reaches_the_probe_and_the_transports_and_the_old_site_is_dropped() {
        let old = "[service]\naddress = '10.0.0.1/8'\nprobe = 'sip:10.0.0.1:5060'\ngateway = '10.0.0.9'\n\
                   other_gateways = ['10.1.0.9']\nprefer = 'burnt'\ninterface = 'burnt0'";
        let network = Network {
            address: vec!["192.0.2.7/24".into()],
            ..Network::default()
        };
        let (text, moves) = section(
            &old.parse().unwrap(),
            &repl_testing::Site::new("a").config,
            &network,
        )
        .unwrap();
        assert_eq!(
            text,
            "[service]\naddress = \"192.0.2.7/24\"\nprobe = \"sip:192.0.2.7:5060\"\n"
        );

        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("pjsip.conf");
        let rest =
            &b":5060 ; \xe4\r\nbind=10.0.0.11\nbind=110.0.0.1\nmatch=10.0.0.1\n;bind=10.0.0.1"[..];
        std::fs::write(&file, [b"bind = 10.0.0.1", rest].concat()).unwrap();
        rebind_asterisk(dir.path(), dir.path(), &moves).unwrap();
        assert_eq!(
            std::fs::read(file).unwrap(),
            [b"bind = 192.0.2.7", rest].concat()
        );
    }
}
