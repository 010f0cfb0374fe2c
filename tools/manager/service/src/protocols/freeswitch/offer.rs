//! Asks FreeSWITCH for its modules, gateways, phones and ports.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use super::console::Console;
use super::loaded::{Loaded, is_true};
use super::xml::{self, Tag};
use crate::offer::{Answers, Item, State, tcp, udp};
use crate::protocols::OfferConsole;

/// The server's defaults.
const FIRST_AUDIO_PORT: u16 = 16384;
const LAST_AUDIO_PORT: u16 = 32768;

impl OfferConsole for Console {
    fn add_offer(&mut self, answers: &mut Answers) -> Result<(), String> {
        if self.ask("fsctl ready_check")?.trim() != "true" {
            return Err("FreeSWITCH is not ready".to_owned());
        }
        let loaded = Loaded::read();
        if loaded.0.is_empty() {
            return Err("the settings of FreeSWITCH cannot be read".to_owned());
        }
        settings(&xml::tags(&loaded.0), answers);
        gateways(&self.ask("sofia xmlstatus gateway")?, answers);
        tls_ports(&self.ask("sofia status")?, answers);
        modules(&self.ask("show modules")?, answers)
    }
}

fn settings(tags: &[Tag<'_>], answers: &mut Answers) {
    let values = |element, key| {
        let own = tags.iter().filter(move |tag| tag.is(element));
        own.filter_map(move |tag| tag.attribute(key).map(str::to_owned))
    };
    answers
        .configured
        .extend(values("gateway", "name").map(Item::Trunk));
    answers
        .configured
        .extend(values("load", "module").map(Item::Module));
    if values("user", "id").next().is_some() {
        answers.note(Item::Phones, State::Works);
    }
    // A binding is `:PORT` or `IP:PORT`.
    let port = |tags: &[Tag<'_>], name: &str| {
        xml::param(tags, name)?
            .rsplit(':')
            .next()?
            .parse::<u16>()
            .ok()
    };
    let first = port(tags, "rtp-start-port").unwrap_or(FIRST_AUDIO_PORT);
    answers.audio_ports = Some(first..=port(tags, "rtp-end-port").unwrap_or(LAST_AUDIO_PORT));
    for profile in xml::elements(tags, "profile") {
        // The address may come from the host, so another one does not mean that a setting is gone.
        let ip = match xml::param(profile, "sip-ip") {
            Some(ip) if ip.contains(':') => IpAddr::from([0_u16; 8]),
            _ => Ipv4Addr::UNSPECIFIED.into(),
        };
        let at = |name| port(profile, name).map(|port| SocketAddr::new(ip, port));
        let plain = at("sip-port").filter(|_| !is_true(xml::param(profile, "tls-only")));
        let tls = at("tls-sip-port").filter(|_| is_true(xml::param(profile, "tls")));
        let secure = [tls, at("wss-binding")].into_iter().flatten();
        answers.tls_ports.extend(secure.clone().map(|at| at.port()));
        answers
            .ports
            .extend(secure.chain(plain).chain(at("ws-binding")).map(tcp));
        answers.ports.extend(plain.map(udp));
    }
}

fn gateways(shown: &str, answers: &mut Answers) {
    for gateway in shown.split("<gateway>").skip(1) {
        let field = |name: &str| {
            let rest = gateway.split_once(&format!("<{name}>"));
            rest.and_then(|(_, rest)| rest.split('<').next())
                .unwrap_or_default()
        };
        let ping_seconds: u32 = field("pingfreq").parse().unwrap_or(0);
        let state = match (field("state"), field("status")) {
            // A gateway without a registration is UP before its first ping.
            ("NOREG", "UP") if ping_seconds > 0 && field("pingcount") == "0" => {
                State::Due(Duration::from_secs(ping_seconds.into()))
            }
            ("NOREG" | "REGED", "UP") => State::Works,
            _ => State::Fails,
        };
        answers.note(Item::Trunk(field("name").to_owned()), state);
    }
}

/// Finds the TLS ports of the profiles that come from a database.
fn tls_ports(shown: &str, answers: &mut Answers) {
    let rows = shown.lines().filter(|row| row.contains("(TLS)"));
    let port = |row: &str| {
        row.split('\t')
            .nth(2)?
            .rsplit(':')
            .next()?
            .parse::<u16>()
            .ok()
    };
    answers.seen_tls_ports.extend(rows.filter_map(port));
}

fn modules(shown: &str, answers: &mut Answers) -> Result<(), String> {
    let rows = shown
        .strip_prefix("type,")
        .ok_or("FreeSWITCH does not list its modules")?;
    let names = rows.lines().filter_map(|row| row.rsplit(',').nth(1));
    for name in names.filter(|name| name.starts_with("mod_")) {
        answers.note(Item::Module(name.to_owned()), State::Works);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gateway_works_once_it_is_registered_or_has_answered_its_ping() {
        for (state, status, period, count, expected) in [
            ("REGED", "UP", 30, 0, State::Works),
            ("FAIL_WAIT", "DOWN", 0, 0, State::Fails),
            ("NOREG", "UP", 0, 0, State::Works),
            ("NOREG", "UP", 30, 0, State::Due(Duration::from_secs(30))),
            ("NOREG", "UP", 30, 1, State::Works),
            ("NOREG", "DOWN", 30, 0, State::Fails),
        ] {
            let shown = format!(
                "<gateways><gateway><name>out</name><pingfreq>{period}</pingfreq><pingcount>{count}\
                 </pingcount><state>{state}</state><status>{status}</status></gateway></gateways>"
            );
            let mut answers = Answers::default();
            gateways(&shown, &mut answers);
            assert_eq!(
                answers.states,
                [(Item::Trunk("out".into()), expected)].into()
            );
        }
    }

    #[test]
    fn the_settings_and_the_lists_give_ports_phones_and_modules() {
        let text = "<load module='mod_sofia'/><param name='rtp-end-port' value='17000'/><user id='1'>\
                    <profile><param name='sip-port' value='5060'/><param name='tls-sip-port' value='5061'/>\
                    <param name='wss-binding' value=':7443'/></profile>";
        let (mut answers, sofia) = (Answers::default(), Item::Module("mod_sofia".into()));
        settings(&xml::tags(text), &mut answers);
        tls_ports(
            "a\tprofile\tsip:mod_sofia@[::1]:5091\tRUNNING (0) (TLS)",
            &mut answers,
        );
        modules(
            "type,name,ikey,filename\napi,sofia,mod_sofia,/m.so\n\n1 total.",
            &mut answers,
        )
        .unwrap();
        modules("-ERR SQL disabled", &mut answers).unwrap_err();
        assert!(answers.names_port(udp(([192, 0, 2, 10], 5060).into())));
        assert!(answers.configured.contains(&sofia));
        assert_eq!(
            Vec::from_iter(answers.states.into_keys()),
            [Item::Phones, sofia]
        );
        assert_eq!(
            [answers.tls_ports, answers.seen_tls_ports],
            [[7443].into(), [5091].into()]
        );
        assert_eq!(answers.audio_ports, Some(16384..=17000));
    }
}
