//! The optional `[web]` table: a web page that shows and controls the cluster and its services.

use std::net::SocketAddr;
use std::path::PathBuf;

use toml::de::DeValue;

use super::table::{Result, Table, expanded, is_name};
use super::{Node, Refusal, keys};
use crate::host::net::collide;
use crate::manager::config::failover::is_unit;

/// The maximum number of services on the page.
const SERVICES_MAX: usize = 32;
/// The maximum number of users.
const PASSWORDS_MAX: usize = 64;

/// The page's settings that all nodes share. Each node's address is in [`Node::web_listen`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Web {
    /// Whether viewing the page needs a login.
    pub read: WebRead,
    /// The users who may log in and make changes: names and password hashes, sorted by name.
    pub passwords: Vec<(String, String)>,
    /// The services that the page shows for each host.
    pub services: Vec<WebService>,
    /// A shell command that prints the registered phones as tab-separated columns, with a header
    /// line.
    pub phones: Option<String>,
    /// The certificate for browsers, with `%n` not yet replaced. If `None`, each host generates its
    /// own.
    pub cert: Option<String>,
    /// The private key of `cert`.
    pub key: Option<String>,
}

impl Web {
    /// Returns the paths of the node's certificate and key for browsers, if the config sets them.
    pub fn files(&self, node: &str) -> Option<(PathBuf, PathBuf)> {
        let path = |text: &Option<String>| Some(PathBuf::from(expanded(text.as_deref()?, node)?));
        Some((path(&self.cert)?, path(&self.key)?))
    }
}

/// The access policy for viewing the page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WebRead {
    /// Only users who have logged in may view the page.
    Login,
    /// Anyone who can connect may view the page.
    Anyone,
}

/// A service that the page shows, starts and stops.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WebService {
    /// The name shown on the page.
    pub name: String,
    /// The way to query, start and stop the service.
    pub control: WebControl,
}

/// The way to query, start and stop a service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WebControl {
    /// A systemd unit.
    Unit(String),
    /// Shell commands.
    Commands {
        /// Exits 0 if the service runs, 1 to 3 if it is stopped, and higher on an error.
        status: String,
        /// Starts the service.
        start: Option<String>,
        /// Stops the service.
        stop: Option<String>,
    },
}

pub(super) fn web(root: &Table<'_>, nodes: &mut [Node]) -> Result<Option<Web>> {
    let Some(table) = root.section("web", "a table [web]")? else {
        return Ok(None);
    };
    table.reject_unknown_keys(&keys::WEB)?;
    listen(&table, nodes)?;
    let known = "\"login\" or \"anyone\"";
    let all = [("login", WebRead::Login), ("anyone", WebRead::Anyone)];
    let read = table.choice("read", known, &all)?;
    let phones = line(&table, "phones", "phones = \"/usr/local/bin/phones\"")?;
    let cert = table.opt_expandable("cert", "cert = \"/etc/ssl/%n.pem\"")?;
    let key = table.opt_expandable("key", "key = \"/etc/ssl/%n-key.pem\"")?;
    match (&cert, &key) {
        (Some(_), None) => return table.missing("key", "key = \"/etc/ssl/%n-key.pem\""),
        (None, Some(_)) => return table.missing("cert", "cert = \"/etc/ssl/%n.pem\""),
        _ => {}
    }
    Ok(Some(Web {
        read,
        passwords: passwords(&table)?,
        services: services(&table)?,
        phones,
        cert,
        key,
    }))
}

/// Sets each node's page address. Nodes that share a host get consecutive ports, ordered by name.
fn listen(table: &Table<'_>, nodes: &mut [Node]) -> Result<()> {
    let Some(listen) = table.opt_address("listen")? else {
        return table.missing("listen", "listen = \"0.0.0.0:9784\"");
    };
    let first = listen.value;
    let ip = first.ip().to_canonical();
    if !ip.is_loopback() && !ip.is_unspecified() {
        let found = first.to_string();
        return table.refuse(&listen.span, Refusal::WebListen { found });
    }
    for index in 0..nodes.len() {
        let host = Node::host;
        let (before, own) = nodes.split_at(index);
        let place = before.iter().filter(|n| host(n) == host(&own[0])).count();
        let port = u16::try_from(place)
            .ok()
            .and_then(|n| first.port().checked_add(n));
        let Some(port) = port else {
            let (key, found) = ("listen", first.to_string());
            return table.refuse(&listen.span, Refusal::BadAddress { key, found });
        };
        let address = SocketAddr::new(first.ip(), port);
        let taken = |node: &&Node| {
            let mut used = node.addresses().chain(node.nbd_listen);
            host(node) == host(&own[0]) && used.any(|a| collide(a, address))
        };
        if let Some(node) = nodes.iter().find(taken) {
            let (address, node) = (address.to_string(), node.name.clone());
            return table.refuse(&listen.span, Refusal::DuplicateAddress { address, node });
        }
        nodes[index].web_listen = Some(address).filter(|_| !nodes[index].runs_repl_witness());
    }
    Ok(())
}

/// Reads an optional shell command, which must not be blank or contain a NUL.
fn line(table: &Table<'_>, key: &'static str, example: &'static str) -> Result<Option<String>> {
    let is_line = |text: &str| !text.trim().is_empty() && !text.contains('\0');
    table.opt_word(key, example, |text| is_line(text).then(|| text.to_owned()))
}

fn passwords(web: &Table<'_>) -> Result<Vec<(String, String)>> {
    let example = "a table [web.passwords]";
    let Some(table) = web.section("passwords", example)? else {
        return web.missing(
            "passwords",
            "[web.passwords] with a line from replctl web --hash-password NAME",
        );
    };
    let mut passwords = Vec::new();
    for (key, value) in table.table {
        let name = key.get_ref().to_string();
        if !is_name(&name) {
            let (key, found) = (
                "the name in [web.passwords]",
                name.chars().take(80).collect(),
            );
            return table.refuse(&value.span(), Refusal::BadName { key, found });
        }
        match value.get_ref() {
            DeValue::String(hash) if is_hash(hash) => passwords.push((name, hash.to_string())),
            _ => return table.refuse(&value.span(), Refusal::NoHash { name }),
        }
    }
    if passwords.is_empty() || passwords.len() > PASSWORDS_MAX {
        let (what, count, most) = ("passwords", passwords.len(), PASSWORDS_MAX);
        return web.refuse(&table.span, Refusal::WebCount { what, count, most });
    }
    passwords.sort();
    Ok(passwords)
}

fn services(web: &Table<'_>) -> Result<Vec<WebService>> {
    let mut services: Vec<WebService> = Vec::new();
    if web.get("service").is_none() {
        return Ok(services);
    }
    for table in web.tables("service", "[[web.service]]")? {
        table.reject_unknown_keys(&keys::WEB_SERVICE)?;
        let unit = table.opt_text("unit", "unit = \"asterisk.service\"")?;
        let status = line(&table, "status", "status = \"supervisorctl status pbx\"")?;
        let start = line(&table, "start", "start = \"supervisorctl start pbx\"")?;
        let stop = line(&table, "stop", "stop = \"supervisorctl stop pbx\"")?;
        let (default, control) = match (unit, status) {
            (Some(unit), None) if start.is_none() && stop.is_none() => {
                if !is_unit(unit.value) {
                    let known = "the name of a unit, for example \"asterisk.service\"";
                    return table.unknown("unit", &unit, known);
                }
                let name = unit.value.strip_suffix(".service").unwrap_or(unit.value);
                (
                    Some(name.to_owned()),
                    WebControl::Unit(unit.value.to_owned()),
                )
            }
            (Some(unit), _) => return table.refuse(&unit.span, Refusal::UnitAndCommands),
            (None, Some(status)) => (
                None,
                WebControl::Commands {
                    status,
                    start,
                    stop,
                },
            ),
            (None, None) => {
                return table.missing("unit", "unit = \"asterisk.service\", or name and status");
            }
        };
        let named = table.opt_text("name", "name = \"pbx\"")?;
        let name = match (named, default) {
            (Some(_), _) => table.name("name", "name = \"pbx\"")?.0,
            (None, Some(name)) => name,
            (None, None) => return table.missing("name", "name = \"pbx\""),
        };
        if services.iter().any(|other| other.name == name) {
            let what = "service";
            return table.refuse(&table.span, Refusal::DuplicateName { what, name });
        }
        services.push(WebService { name, control });
    }
    if services.len() > SERVICES_MAX {
        let (what, count, most) = ("services", services.len(), SERVICES_MAX);
        return web.refuse(&web.span, Refusal::WebCount { what, count, most });
    }
    Ok(services)
}

/// Whether `text` has the shape of an Argon2 hash in PHC string format. Its fields are only parsed
/// at login.
fn is_hash(text: &str) -> bool {
    let plain = |b: u8| b.is_ascii_graphic() && b != b'"';
    text.starts_with("$argon2") && text.bytes().all(plain) && text.split('$').count() == 6
}
