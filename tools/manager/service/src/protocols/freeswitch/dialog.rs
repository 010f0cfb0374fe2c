//! Reconstructs a leg's SIP dialog from its stored row.
//!
//! The server overwrites the dialog's variables from each ACK that it receives, and from each
//! response to its own INVITEs. Those two kinds of message list the parties and the proxies in
//! opposite orders, and the row does not say which came last.
//!
//! A route through two or more proxies is lost after a re-INVITE in two cases: the phone's response
//! lacks the request's `Record-Route` headers, or only the nearest proxy has added one. Such a call
//! is not recovered. If the audio bypasses the server, any `Record-Route` in a re-INVITE can
//! misdirect the server's ACK, even without a failover.

use std::net::{IpAddr, SocketAddr};

use super::row::Row;

const SWAPPED: &str = "dlg_req_swap_direction";
/// Our own variables, which the server stores with the recovered leg. The store sets the first one too.
const KEPT_ROUTE: &str = "replctl_route";
const KEPT_SEQUENCE: &str = "replctl_cseq";
/// The row lacks the server's UPDATE, INFO and NOTIFY requests, so the next CSeq skips this many.
const SEQUENCE_MARGIN: u32 = 100;
const SIP_PORT: u16 = 5060;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Dialog {
    pub(super) call_id: String,
    /// The server's party and the phone's, with their tags.
    pub(super) local: String,
    pub(super) remote: String,
    /// The phone's URI.
    pub(super) target: String,
    /// The proxies, the nearest first.
    pub(super) route: Vec<String>,
    /// In lower case.
    pub(super) transport: String,
    /// The source of the phone's last message.
    source: SocketAddr,
    /// A CSeq above all that the server has used.
    pub(super) sequence: u32,
}

impl Dialog {
    pub(super) fn read(row: &Row, unix_s: u64) -> Option<Self> {
        let (from, to) = (row.get("sip_full_from")?, row.get("sip_full_to")?);
        parameter(&from, "tag").and(parameter(&to, "tag"))?;
        let is_from_server = is_from_server(row, &from, &to)?;
        let ip = row.get("sip_network_ip")?.parse().ok()?;
        let source = SocketAddr::new(ip, row.get("sip_network_port")?.parse().ok()?);
        let target = match (
            row.get("sip_recover_contact"),
            row.get("sip_contact_params"),
        ) {
            (Some(contact), _) => uri(&contact).to_owned(),
            (None, Some(more)) => format!("sip:{};{more}", row.get("sip_contact_uri")?),
            (None, None) => format!("sip:{}", row.get("sip_contact_uri")?),
        };
        let route = route(row, source);
        let next_hop = route.first().map_or(target.as_str(), |hop| uri(hop));
        let of_via = || {
            Some(
                row.get("sip_full_via")?
                    .split(['/', ' '])
                    .nth(2)?
                    .to_owned(),
            )
        };
        let transport = parameter(next_hop, "transport")
            .map(str::to_owned)
            .or_else(of_via)?;
        // The server alone would take this number from its clock, which a busy dialog overtakes.
        let of_clock = u32::try_from(((unix_s + 2_208_988_800) >> 1) & 0x7ff_ffff).ok()?;
        let used = [
            row.get(KEPT_SEQUENCE),
            row.get("sip_cseq").filter(|_| is_from_server),
        ];
        let used = used
            .iter()
            .flatten()
            .filter_map(|number| number.parse().ok());
        let (local, remote) = if is_from_server {
            (from, to)
        } else {
            (to, from)
        };
        Some(Self {
            call_id: row.get("sip_call_id")?,
            local,
            remote,
            target,
            route,
            transport: transport.to_ascii_lowercase(),
            source,
            sequence: used.fold(of_clock, u32::max).checked_add(SEQUENCE_MARGIN)?,
        })
    }

    /// Sets the variables from which the server builds its INVITE.
    pub(super) fn write(&self, row: &mut Row) {
        // The server would repeat an old Via, which may even be the phone's.
        row.remove("sip_recover_via");
        let is_from_server = row.get("sip_full_from").as_ref() == Some(&self.local);
        match is_from_server == row.is_inbound() {
            true => row.set(SWAPPED, "true"),
            false => row.remove(SWAPPED),
        }
        // The server's Contact would name UDP.
        row.set("sip_transport", &self.transport);
        for name in ["sip_invite_cseq", KEPT_SEQUENCE] {
            row.set(name, &self.sequence.to_string());
        }
        if let Some(nearest) = self.route.first() {
            for name in ["sip_invite_route_uri", KEPT_ROUTE] {
                row.set(name, &self.route.join(","));
            }
            // Later requests follow the phone's copy of this header, or else go to the nearest proxy.
            let recorded = Vec::from_iter(self.route.iter().rev().cloned());
            row.set("sip_invite_record_route", &recorded.join(","));
            if row.get("sip_route_uri").is_none() {
                row.set("sip_route_uri", uri(nearest));
            }
        }
    }

    /// Returns where a new server reaches the phone. `None` if that may need the old connection.
    pub(super) fn destination(&self) -> Option<SocketAddr> {
        let listener = || address(self.route.first().unwrap_or(&self.target));
        match self.transport.as_str() {
            "udp" => Some(self.source),
            "tcp" => listener().filter(|listener| listener.ip() == self.source.ip()),
            _ => None,
        }
    }
}

/// Whether the stored From is the server's party.
fn is_from_server(row: &Row, from: &str, to: &str) -> Option<bool> {
    if !row.is_true(SWAPPED) {
        return Some(!row.is_inbound());
    }
    if let Some(recovered_as) = row.get("sip_handle_full_from") {
        return Some(parameter(&recovered_as, "tag") == parameter(from, "tag"));
    }
    // Only responses have set this variable since the call began.
    let own = row.get("sip_from_uri")?;
    let is_own = |party| bare(party) == Some(&own);
    if is_own(from) != is_own(to) {
        return Some(is_own(from));
    }
    // A phone's re-INVITE leaves a made-up Via until its ACK.
    let via = row
        .get("sip_full_via")
        .filter(|via| via.contains("z9hG4bK"))?;
    let sender = host_and_port(via.split([' ', ';']).nth(1)?).map(|sender| sender.ip());
    let names = ["sip_local_network_addr", "local_media_ip"];
    let mut own_ips = names
        .iter()
        .filter_map(|name| row.get(name)?.parse::<IpAddr>().ok());
    Some(!via.contains(',') && own_ips.any(|ip| Some(ip) == sender))
}

/// The route is fixed when a dialog begins. Later messages may name a proxy twice, or not at all.
fn route(row: &Row, source: SocketAddr) -> Vec<String> {
    let latest = || {
        row.get("sip_invite_record_route")
            .and_then(|_| row.get("sip_invite_route_uri"))
    };
    let list = row.get(KEPT_ROUTE).or_else(latest).unwrap_or_default();
    let hops = list
        .split('<')
        .skip(1)
        .map(|hop| format!("<{}", hop.trim_end_matches([',', ' '])));
    let mut hops = Vec::from_iter(hops);
    let nearness = |hop: Option<&String>| {
        let hop = hop.and_then(|hop| address(hop));
        (
            hop.is_some_and(|hop| hop.ip() == source.ip()),
            hop == Some(source),
        )
    };
    if nearness(hops.last()) > nearness(hops.first()) {
        hops.reverse();
    }
    hops
}

fn parameter<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.rsplit(';')
        .find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

/// Returns the URI in a header's value.
fn uri(value: &str) -> &str {
    let inner = value
        .rsplit_once('<')
        .and_then(|(_, rest)| rest.split_once('>'));
    inner.map_or(value, |(uri, _)| uri)
}

/// Returns that URI without its scheme and its parameters.
fn bare(value: &str) -> Option<&str> {
    uri(value).split_once(':')?.1.split(';').next()
}

fn address(value: &str) -> Option<SocketAddr> {
    host_and_port(bare(value)?.rsplit('@').next()?)
}

fn host_and_port(text: &str) -> Option<SocketAddr> {
    text.parse()
        .or_else(|_| format!("{text}:{SIP_PORT}").parse())
        .ok()
}
