//! The settings as FreeSWITCH has loaded them, with all files and variables filled in.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};

use repl_base::system::paths::settings_text;

use super::xml::{self, Tag};

/// The server writes this file whenever it reads its settings.
const FILE: &str = "/var/log/freeswitch/freeswitch.xml.fsxml";
const CONSOLE_PORT: u16 = 8021;

pub struct Loaded(pub(super) String);

/// One SIP listener.
#[derive(Debug)]
pub struct Profile {
    pub name: String,
    pub tracks_calls: bool,
    is_ipv6: bool,
    udp_port: Option<u16>,
}

pub(super) fn is_true(value: Option<&str>) -> bool {
    let words = ["true", "yes", "on", "1", "enabled"];
    value.is_some_and(|value| words.iter().any(|word| word.eq_ignore_ascii_case(value)))
}

impl Loaded {
    /// The result is empty if the server has never run.
    pub fn read() -> Self {
        Self(settings_text(FILE))
    }

    fn named(&self, element: &str, name: &str) -> Vec<Tag<'_>> {
        let tags = xml::tags(&self.0);
        let mut all = xml::elements(&tags, element).into_iter();
        let found = all.find(|element| element[0].attribute("name") == Some(name));
        found.unwrap_or_default().to_vec()
    }

    pub fn profiles(&self) -> Vec<Profile> {
        let profile = |tags: &[Tag<'_>]| Profile {
            name: repl_base::text::line(tags[0].attribute("name").unwrap_or_default()),
            tracks_calls: is_true(xml::param(tags, "track-calls")),
            is_ipv6: xml::param(tags, "sip-ip").is_some_and(|ip| ip.contains(':')),
            udp_port: xml::param(tags, "sip-port")
                .and_then(|port| port.parse().ok())
                .filter(|_| !is_true(xml::param(tags, "tls-only"))),
        };
        let tags = self.named("configuration", "sofia.conf");
        Vec::from_iter(xml::elements(&tags, "profile").into_iter().map(profile))
    }

    /// Returns the port for a probe of `ip`, if possible that of the phones' profile.
    pub fn sip_port(&self, ip: IpAddr) -> Option<u16> {
        let mut profiles = self.profiles();
        profiles.retain(|profile| profile.is_ipv6 == ip.is_ipv6());
        profiles.sort_by_key(|profile| !profile.name.starts_with("internal"));
        profiles.iter().find_map(|profile| profile.udp_port)
    }

    /// Returns the users' domain, if it is an address.
    pub fn domain(&self) -> Option<Ipv4Addr> {
        let tags = self.named("section", "directory");
        let mut domains = tags.iter().filter(|tag| tag.is("domain"));
        domains.find_map(|tag| tag.attribute("name")?.parse().ok())
    }

    /// Returns the address and the password of the event socket. The server's account can change
    /// this text, so the address is always one of this host.
    pub(super) fn console(&self) -> Option<(SocketAddr, &str)> {
        let tags = self.named("configuration", "event_socket.conf");
        let is_own = |ip: &IpAddr| !ip.is_unspecified() && UdpSocket::bind((*ip, 0)).is_ok();
        let ip = xml::param(&tags, "listen-ip").and_then(|ip| ip.parse().ok());
        let port = xml::param(&tags, "listen-port").and_then(|port| port.parse().ok());
        let address = SocketAddr::new(
            ip.filter(is_own).unwrap_or(Ipv4Addr::LOCALHOST.into()),
            port.unwrap_or(CONSOLE_PORT),
        );
        Some((address, xml::param(&tags, "password")?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_probe_prefers_the_profile_of_the_phones() {
        let profile = |(name, ip, port, tls_only)| {
            format!(
                "<profile name='{name}'><param name='sip-ip' value='{ip}'/><param name='sip-port' \
                 value='{port}'/><param name='tls-only' value='{tls_only}'/></profile>"
            )
        };
        let profiles = [
            ("external", "192.0.2.1", 5080, false),
            ("internal-ipv6", "::1", 5066, false),
            ("internal-tls", "192.0.2.1", 5061, true),
            ("internal", "192.0.2.1", 5070, false),
        ];
        let loaded = Loaded(format!(
            "<configuration name='sofia.conf'>{}</configuration>",
            profiles.map(profile).concat()
        ));
        for (ip, port) in [("192.0.2.10", 5070), ("2001:db8::1", 5066)] {
            assert_eq!(loaded.sip_port(ip.parse().unwrap()), Some(port));
        }
    }
}
