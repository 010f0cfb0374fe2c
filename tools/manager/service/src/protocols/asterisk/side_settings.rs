//! Reads the ports and trunks of AMI, HTTP, `chan_sip` and IAX from their files, so that a deleted one
//! is no loss. An item whose setting is not recognised is only compared.

use std::net::SocketAddr;
use std::path::Path;

use super::offer::has_driver;
use super::sections::{Section, bind_address, replicated};
use crate::offer::{Answers, SideSettings, tcp, udp};

/// The section `[general]` of one file.
struct General<'a>(&'a [Section]);

impl General<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        let mut own = self.0.iter().filter(|own| own.name == "general");
        own.find_map(|own| own.keys.get(key)).map(String::as_str)
    }

    fn is_on(&self, key: &str) -> bool {
        matches!(self.get(key), Some("yes" | "true" | "y" | "t" | "1" | "on"))
    }

    fn port(&self, key: &str, default: u16) -> u16 {
        self.get(key)
            .and_then(|own| own.parse().ok())
            .unwrap_or(default)
    }

    /// Returns the address in the first of these keys that is set. `port` applies if it has none.
    fn bind(&self, keys: &[&str], port: u16) -> Option<SocketAddr> {
        let text = keys
            .iter()
            .find_map(|key| self.get(key))
            .unwrap_or("0.0.0.0");
        bind_address(text, port)
    }
}

/// Needs the states of the modules in `answers`.
pub(super) fn add(dir: &Path, answers: &mut Answers) -> Result<(), String> {
    let side = &mut answers.side;
    for (file, key, plain, secure) in [
        ("manager.conf", "port", 5038, 5039),
        ("http.conf", "bindport", 8088, 8089),
    ] {
        let sections = replicated(dir, file)?;
        let own = General(&sections);
        if own.is_on("enabled") {
            let plain = own.bind(&["bindaddr"], own.port(key, plain));
            let secure = own
                .bind(&["tlsbindaddr", "bindaddr"], secure)
                .filter(|_| own.is_on("tlsenable"));
            side.ports.extend(plain.into_iter().chain(secure).map(tcp));
        }
    }
    // The console cuts the names of peers and of users to these widths.
    for (driver, file, port, widths) in [
        ("sip", "sip.conf", 5060, (25, 12)),
        ("iax2", "iax.conf", 4569, (15, 10)),
    ] {
        // The file of a driver that is not loaded has no effect. A lost module is reported itself.
        if !has_driver(&answers.states, driver) {
            continue;
        }
        let sections = replicated(dir, file)?;
        let own = General(&sections);
        side.ports.extend(
            own.bind(&["udpbindaddr", "bindaddr"], own.port("bindport", port))
                .map(udp),
        );
        for (switch, key, port) in [
            ("tcpenable", "tcpbindaddr", 5060),
            ("tlsenable", "tlsbindaddr", 5061),
        ] {
            side.ports.extend(
                own.bind(&[key], port)
                    .filter(|_| own.is_on(switch))
                    .map(tcp),
            );
        }
        add_trunks(&sections, driver, widths, side);
    }
    Ok(())
}

fn add_trunks(
    sections: &[Section],
    driver: &str,
    (peer_width, user_width): (usize, usize),
    side: &mut SideSettings,
) {
    for Section {
        name,
        keys,
        registers,
        ..
    } in sections
    {
        if keys.get("host").is_some_and(|host| host != "dynamic") {
            side.peers.insert(format!("{driver}/{name:.peer_width$}"));
        }
        for user in registers.iter().filter_map(|(line, _)| user_in(line)) {
            *side
                .registrations
                .entry(format!("{driver}/{user:.user_width$}"))
                .or_default() += 1;
        }
    }
}

/// Returns `USER` of `[PEER?][TRANSPORT://]USER[:SECRET]@HOST`.
fn user_in(line: &str) -> Option<&str> {
    let (account, _) = line.rsplit_once('@')?;
    let account = account.split_once("://").map_or(account, |(_, rest)| rest);
    account.split(':').next()?.rsplit('?').next()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::offer::{Item, State};

    #[test]
    fn an_item_is_named_only_while_its_setting_has_an_effect() {
        let port = |number: u16| Item::Port(tcp(([192, 0, 2, 10], number).into()));
        let peer = Item::UntestedTrunk("sip/Old/4930".into());
        let both = Item::Registrations("sip/004930123456".into(), 2);
        let one = "register => 00493012345601:a?b@carrier/1";
        let two = format!("{one}\nregister => Old?tcp://00493012345602@carrier");
        for (file, text, item, is_named) in [
            ("manager.conf", "enabled = yes", &port(5038), true),
            ("manager.conf", "enabled = no", &port(5038), false),
            (
                "manager.conf",
                "enabled=yes\nbindaddr=127.0.0.1",
                &port(5038),
                false,
            ),
            ("http.conf", "enabled=yes\nbindport=81", &port(81), true),
            ("http.conf", "enabled=yes\ntlsenable=yes", &port(8089), true),
            ("http.conf", "enabled=yes", &port(8089), false),
            (
                "sip.conf",
                "tcpenable=yes\ntcpbindaddr=0.0.0.0:7",
                &port(7),
                true,
            ),
            ("sip.conf", "[Old]\nhost=carrier", &peer, true),
            ("sip.conf", "[Old]\nhost=dynamic", &peer, false),
            ("sip.conf", two.as_str(), &both, true),
            ("sip.conf", one, &both, false),
            (
                "iax.conf",
                "[x]\nhost=carrier",
                &Item::Trunk("iax2/x".into()),
                false,
            ),
        ] {
            let (dir, mut answers) = (tempfile::tempdir().unwrap(), Answers::default());
            std::fs::write(dir.path().join(file), format!("[general]\n{text}")).unwrap();
            answers.note(Item::Module("chan_sip.so".into()), State::Works);
            add(dir.path(), &mut answers).unwrap();
            assert_eq!(answers.side.names(item), is_named, "{file}: {text}");
        }
    }
}
