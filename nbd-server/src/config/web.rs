//! `[web]`: a page from which the cluster and what runs on it are seen and run. Off unless it is there.

use std::net::SocketAddr;
use std::path::PathBuf;

use toml::de::DeValue;

use super::failover::is_unit;
use super::keys;
use super::parse::collide;
use super::table::{Result, Table, expanded, is_name};
use super::{Node, Refusal};

/// The most services that the page shows.
const SERVICES_MAX: usize = 32;
/// The most people who can log in.
const PASSWORDS_MAX: usize = 64;

/// The page, as it is on every node. Where a node serves it is in [`Node::web_listen`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Web {
    /// Who may look.
    pub read: WebRead,
    /// Who may log in, and so change something: names with the hashes of their passwords, sorted by name.
    pub passwords: Vec<(String, String)>,
    /// What runs on each host.
    pub services: Vec<WebService>,
    /// A shell line that prints which phones are registered: columns with tabs between them, the first line has their names.
    pub phones: Option<String>,
    /// The certificate that browsers are shown, `%n` and all; else each host makes one.
    pub cert: Option<String>,
    /// Its key.
    pub key: Option<String>,
}

impl Web {
    /// The certificate and the key that a node shows to browsers, where the config names them.
    pub fn files(&self, node: &str) -> Option<(PathBuf, PathBuf)> {
        let path = |text: &Option<String>| Some(PathBuf::from(expanded(text.as_deref()?, node)?));
        Some((path(&self.cert)?, path(&self.key)?))
    }
}

/// Who may look at the page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WebRead {
    /// Who has logged in.
    Login,
    /// Who reaches it.
    Anyone,
}

/// A service of the hosts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WebService {
    /// What it is called.
    pub name: String,
    /// How it is asked for, started and stopped.
    pub control: WebControl,
}

/// How a service is asked for, started and stopped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WebControl {
    /// A unit of systemd.
    Unit(String),
    /// Shell lines.
    Commands {
        /// Exits 0 if it runs, 1 to 3 if it does not, and with more if something is wrong.
        status: String,
        /// Starts it.
        start: Option<String>,
        /// Stops it.
        stop: Option<String>,
    },
}

pub(super) fn web(root: &Table<'_>, nodes: &mut [Node]) -> Result<Option<Web>> {
    let Some(table) = root.section("web", "a table [web]")? else {
        return Ok(None);
    };
    table.only(&keys::WEB)?;
    listen(&table, nodes)?;
    let known = "\"login\" or \"anyone\"";
    let read = match table.opt_text("read", known)? {
        None => WebRead::Login,
        Some(word) => match word.value {
            "login" => WebRead::Login,
            "anyone" => WebRead::Anyone,
            found => {
                let (key, found) = ("read", found.to_owned());
                return table.refuse(&word.span, Refusal::UnknownWord { key, found, known });
            }
        },
    };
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

/// Works out where each node serves the page: those that share a host have ports of their own, one after the other by name.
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
        let host = |node: &Node| node.address.ip().to_canonical();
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
            let used = [Some(node.address), node.nbd_listen];
            host(node) == host(&own[0]) && used.into_iter().flatten().any(|a| collide(a, address))
        };
        if let Some(node) = nodes.iter().find(taken) {
            let (address, node) = (address.to_string(), node.name.clone());
            return table.refuse(&listen.span, Refusal::DuplicateAddress { address, node });
        }
        nodes[index].web_listen = Some(address);
    }
    Ok(())
}

/// A shell line.
fn line(table: &Table<'_>, key: &'static str, example: &'static str) -> Result<Option<String>> {
    let Some(text) = table.opt_text(key, example)? else {
        return Ok(None);
    };
    if text.value.trim().is_empty() || text.value.contains('\0') {
        let found = text.value.to_owned();
        let refusal = Refusal::UnknownWord {
            key,
            found,
            known: example,
        };
        return table.refuse(&text.span, refusal);
    }
    Ok(Some(text.value.to_owned()))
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
        table.only(&keys::WEB_SERVICE)?;
        let unit = table.opt_text("unit", "unit = \"asterisk.service\"")?;
        let status = line(&table, "status", "status = \"supervisorctl status pbx\"")?;
        let start = line(&table, "start", "start = \"supervisorctl start pbx\"")?;
        let stop = line(&table, "stop", "stop = \"supervisorctl stop pbx\"")?;
        let (default, control) = match (unit, status) {
            (Some(unit), None) if start.is_none() && stop.is_none() => {
                if !is_unit(unit.value) {
                    let known = "the name of a unit, for example \"asterisk.service\"";
                    let (key, found) = ("unit", unit.value.to_owned());
                    return table.refuse(&unit.span, Refusal::UnknownWord { key, found, known });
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

/// A hash in the format of the password hashing competition. What is in it is read when somebody logs in.
fn is_hash(text: &str) -> bool {
    let plain = |b: u8| b.is_ascii_graphic() && b != b'"';
    text.starts_with("$argon2") && text.bytes().all(plain) && text.split('$').count() == 6
}
