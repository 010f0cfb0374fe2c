//! Reads the PJSIP transports of Asterisk, to find its ports and the address from which it answers.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use repl_cluster::admin::Code;
use repl_cluster::admin::Problem;

use super::sections::{Reader, Section, bind_address, replicated};
use crate::offer::{Answers, Item, tcp, udp};

const FILE: &str = "pjsip.conf";
const SIP_PORT: u16 = 5060;
const SIP_TLS_PORT: u16 = 5061;
const EXTERNAL_KEYS: [&str; 2] = ["external_signaling_address", "external_media_address"];

/// The files for a site's own sections. FreePBX rewrites `pjsip.conf`, and includes the first one.
pub const OWN_FILES: [&str; 2] = ["pjsip_custom.conf", FILE];

struct Transport {
    /// The section and its file, for messages.
    place: String,
    is_udp: bool,
    has_tls: bool,
    bind: SocketAddr,
    /// The addresses that it announces behind NAT, for SIP and for audio.
    external: [Option<String>; 2],
}

fn read(dir: &Path) -> Result<Vec<Transport>, Problem> {
    let reader = Reader::of(dir, FILE);
    match reader.unread.first() {
        Some((_, why)) => Err(Problem::unchecked("Asterisk's transports", why)),
        None => Ok(transports(&reader.sections)),
    }
}

fn transports(sections: &[Section]) -> Vec<Transport> {
    let transport = |section: &Section| {
        let key = |name| section.keys.get(name).map(String::as_str);
        key("type").filter(|kind| *kind == "transport" && !section.is_template)?;
        let (is_udp, port) = match key("protocol").unwrap_or("udp") {
            "udp" => (true, SIP_PORT),
            "tcp" => (false, SIP_PORT),
            "tls" => (false, SIP_TLS_PORT),
            // WebSocket transports use the sockets of the HTTP server.
            _ => return None,
        };
        Some(Transport {
            place: format!(
                "the transport [{}] in {}",
                section.name,
                repl_base::text::line(section.file.display())
            ),
            is_udp,
            has_tls: port == SIP_TLS_PORT,
            external: EXTERNAL_KEYS.map(|name| key(name).map(str::to_owned)),
            bind: bind_address(key("bind")?, port)?,
        })
    };
    sections.iter().filter_map(transport).collect()
}

/// Adds the ports, trunks and registrations that the files in `dir` name.
pub(super) fn add_configured(dir: &Path, answers: &mut Answers) -> Result<(), String> {
    let sections = replicated(dir, FILE)?;
    for own in transports(&sections) {
        answers.ports.insert(if own.is_udp {
            udp(own.bind)
        } else {
            tcp(own.bind)
        });
        answers
            .tls_ports
            .extend(own.has_tls.then_some(own.bind.port()));
    }
    for Section { name, keys, .. } in sections {
        answers
            .configured
            .extend(match keys.get("type").map(String::as_str) {
                Some("aor") if keys.get("contact").is_some_and(|uri| !uri.is_empty()) => {
                    Some(Item::Trunk(name))
                }
                Some("registration") => Some(Item::Registration(name)),
                _ => None,
            });
    }
    Ok(())
}

pub const PROBE_ENDPOINT: &str = "replicator-probe";
/// The context does not exist, so the endpoint cannot make calls.
pub const PROBE_SECTION: &str = "
; Added by replctl protect, so that Asterisk does not log its probe.
[replicator-probe]
type = endpoint
context = replicator-probe
deny = 0.0.0.0/0,::/0
permit = 127.0.0.1,::1
";

/// Returns the file to which a section `name` should be added. Returns `None` if that section exists,
/// or may exist in a file that cannot be read, or if PJSIP has no transport.
pub fn file_for_section(dir: &Path, name: &str) -> Option<PathBuf> {
    let reader = Reader::of(dir, FILE);
    let is_missing = reader.sections.iter().all(|section| section.name != name);
    let mut files = OWN_FILES.into_iter().map(|name| dir.join(name));
    let file = files.find(|file| reader.files.contains(file))?;
    (is_missing && file.is_file() && read(dir).is_ok_and(|all| !all.is_empty())).then_some(file)
}

/// Returns the probe for a transport that listens at `ip`.
pub fn probe(dir: &Path, ip: IpAddr) -> Option<String> {
    let listens = |own: IpAddr| own == ip || own.is_unspecified() && own.is_ipv4() == ip.is_ipv4();
    let all = transports(&Reader::of(dir, FILE).sections);
    let listening = all.into_iter().filter(|t| listens(t.bind.ip()));
    let best = listening.min_by_key(|transport| !transport.is_udp)?;
    let kind = if best.is_udp { "sip" } else { "tcp" };
    Some(format!("{kind}:{}", SocketAddr::new(ip, best.bind.port())))
}

/// Returns a warning for each transport that would not answer from a virtual address.
pub fn problems(dir: &Path, addresses: &[IpAddr], sends_from_address: bool) -> Vec<Problem> {
    let transports = match read(dir) {
        Ok(transports) => transports,
        Err(unchecked) => return vec![unchecked],
    };
    if let (true, Some(ip)) = (
        transports.is_empty() && !sends_from_address,
        addresses.first(),
    ) {
        let seen = format!(
            "{} has no transport, so Asterisk may not answer from {ip}",
            dir.join(FILE).display()
        );
        let remedy =
            format!("add one with bind={ip}, or set udpbindaddr={ip} in sip.conf for chan_sip");
        return vec![Problem::warning(Code::RiskySetting, seen).fix(remedy)];
    }
    let warning = |Transport {
                       place,
                       is_udp,
                       bind,
                       ..
                   }| {
        let (own, port) = (bind.ip(), bind.port());
        let ip = addresses.iter().find(|ip| ip.is_ipv4() == own.is_ipv4())?;
        let effect = match own.is_unspecified() {
            true if is_udp && !sends_from_address => {
                "Asterisk answers from the host's own address, and phones may ignore the answers"
            }
            false if !addresses.contains(&own) && !own.is_loopback() => {
                "it does not answer at the virtual address, and fails on the other hosts"
            }
            _ => return None,
        };
        let wanted = SocketAddr::new(*ip, port);
        let seen = format!("{place} binds to {own}, so {effect}");
        let remedy = format!("set bind={wanted} for it");
        Some(Problem::warning(Code::RiskySetting, seen).fix(remedy))
    };
    transports.into_iter().filter_map(warning).collect()
}

/// Returns a warning for each transport that would not work on every host behind `public`.
pub(crate) fn nat_problems(dir: &Path, public: &str) -> Vec<Problem> {
    let transports = match read(dir) {
        Ok(transports) => transports,
        Err(unchecked) => return vec![unchecked],
    };
    let mut warnings = Vec::new();
    for Transport {
        place,
        bind,
        external,
        ..
    } in transports
    {
        if !bind.is_ipv4() || bind.ip().is_loopback() {
            continue;
        }
        if !bind.ip().is_unspecified() {
            let (own, port) = (bind.ip(), bind.port());
            let seen = format!("{place} binds to {own}, which the other hosts lack");
            let remedy = format!("set bind=0.0.0.0:{port} for it");
            warnings.push(Problem::warning(Code::RiskySetting, seen).fix(remedy));
        }
        // A host name may lead to the public address.
        let fits = |value: &String| value == public || value.parse::<IpAddr>().is_err();
        if !external
            .iter()
            .all(|value| value.as_ref().is_some_and(fits))
        {
            let keys = EXTERNAL_KEYS.join(" and ");
            let seen = format!("{place} does not announce {public}, so calls may have no audio");
            let remedy = format!("set {keys} to it");
            warnings.push(Problem::warning(Code::RiskySetting, seen).fix(remedy));
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn behind_nat_a_transport_binds_to_all_addresses_and_announces_the_public_one() {
        let dir = tempfile::tempdir().unwrap();
        for (bind, media, count) in [
            ("0.0.0.0", "198.51.100.10", 0),
            ("0.0.0.0", "198.51.100.11", 1),
            ("10.1.1.10", "pbx.example", 1),
        ] {
            let text = format!(
                "[t]\ntype=transport\nbind={bind}\nexternal_signaling_address=198.51.100.10\nexternal_media_address={media}\n"
            );
            std::fs::write(dir.path().join("pjsip.conf"), &text).unwrap();
            assert_eq!(
                nat_problems(dir.path(), "198.51.100.10").len(),
                count,
                "{text}"
            );
        }
    }

    #[test]
    fn only_a_transport_that_answers_from_another_address_gets_a_warning() {
        let (dir, ip) = (tempfile::tempdir().unwrap(), "192.0.2.10".parse().unwrap());
        let main =
            "\u{feff}[base](!)\r\ntype=transport\r\nbind=0.0.0.0\r\n#include \"t*.conf\"\r\n";
        std::fs::write(dir.path().join("pjsip.conf"), main).unwrap();
        for (text, wanted, warning) in [
            (
                "[t](base)",
                Some("sip:192.0.2.10:5060"),
                Some("own address"),
            ),
            (
                "[t](base)\n[t](+)\nbind => 192.0.2.10:5160 ; x",
                Some("sip:192.0.2.10:5160"),
                None,
            ),
            ("[t](base)\nprotocol=tls", Some("tcp:192.0.2.10:5061"), None),
            (
                "[t](base)\nbind=192.0.2.11",
                None,
                Some("fails on the other hosts"),
            ),
            (";-- off\n[t](base)\n--;", None, Some("no transport")),
        ] {
            std::fs::write(dir.path().join("t1.conf"), text).unwrap();
            assert_eq!(probe(dir.path(), ip).as_deref(), wanted, "{text}");
            let needs_edit = !problems(dir.path(), &[ip], true).is_empty();
            assert_eq!(needs_edit, text.contains("192.0.2.11"), "{text}");
            let found = problems(dir.path(), &[ip], false);
            let found = String::from_iter(found.iter().map(Problem::to_string));
            assert!(
                warning.map_or(found.is_empty(), |w| found.contains(w)),
                "{text}: {found}"
            );
        }
    }

    #[test]
    fn an_unreadable_file_is_unknown_and_a_missing_one_is_empty() {
        let (dir, mut answers) = (tempfile::tempdir().unwrap(), Answers::default());
        assert_eq!(add_configured(dir.path(), &mut answers), Ok(()));
        assert_eq!(nat_problems(dir.path(), "198.51.100.10"), []);
        // Not even root can read a link to itself.
        std::os::unix::fs::symlink(FILE, dir.path().join(FILE)).unwrap();
        add_configured(dir.path(), &mut answers).unwrap_err();
        for found in [
            problems(dir.path(), &[[192, 0, 2, 10].into()], false),
            nat_problems(dir.path(), "198.51.100.10"),
        ] {
            assert_eq!(
                Vec::from_iter(found.iter().map(|own| own.code)),
                [Code::Unreadable]
            );
        }
    }
}
