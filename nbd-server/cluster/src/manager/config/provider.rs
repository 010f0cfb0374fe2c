//! The `provider` key of `[service]` and `[failover]`.

use std::path::{Path, PathBuf};
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::config::table::{Result, Table};
use crate::config::{Config, Node};

/// The directory of the included programs.
const DIRECTORY: &str = "/usr/lib/replicator/providers";
const ELASTIC_IP: &str = "aws-elastic-ip";
const INCLUDED: [&str; 3] = [ELASTIC_IP, "aws-private-ip", "hetzner-floating-ip"];

/// The program for an address that a provider routes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Provider {
    /// The program's absolute path.
    pub program: PathBuf,
    /// The arguments that follow the action.
    pub arguments: Vec<String>,
}

impl Provider {
    /// Returns the public address, if the provider is known to translate it to each host's own.
    #[must_use]
    pub fn translated_address(&self) -> Option<&str> {
        let first = self.arguments.first().map(String::as_str);
        first.filter(|_| self.program.ends_with(ELASTIC_IP))
    }
}

impl FromStr for Provider {
    /// The end of a sentence about the text.
    type Err = String;

    fn from_str(text: &str) -> std::result::Result<Self, String> {
        if text.contains([
            '"', '\'', '\u{201c}', '\u{201d}', '\u{2018}', '\u{2019}', '\0',
        ]) {
            return Err("has quotes, but no shell reads it; use plain words".to_owned());
        }
        let mut words = text.split_whitespace().map(str::to_owned);
        let (name, arguments) = (words.next().unwrap_or_default(), Vec::from_iter(words));
        if INCLUDED.contains(&name.as_str()) {
            if arguments
                .first()
                .is_none_or(|ip| ip.parse::<std::net::Ipv4Addr>().is_err())
            {
                return Err(format!(
                    "needs an IPv4 address without a prefix length, as in \"{name} 198.51.100.10\""
                ));
            }
        } else if !name.starts_with('/') {
            return Err(format!(
                "names no program; begin it with {} or an absolute path",
                INCLUDED.join(", ")
            ));
        }
        Ok(Self {
            program: Path::new(DIRECTORY).join(name),
            arguments,
        })
    }
}

impl Config {
    /// Returns the program for the address that follows the service of `auto-failover`.
    #[must_use]
    pub fn provider(&self) -> Option<&Provider> {
        match &self.service {
            Some(service) => service.provider.as_ref(),
            None => self.failover_provider.as_ref(),
        }
    }
}

/// Reads the key from `[failover]`.
pub(crate) fn of_failover(root: &Table<'_>, nodes: &[Node]) -> Result<Option<Provider>> {
    match root.section("failover", "a table [failover]")? {
        Some(table) if root.get("service").is_some() => table.parsed("provider", EXAMPLE, |_| {
            Err("belongs under [service]; move it there".to_owned())
        }),
        Some(table) => table.provider(nodes),
        None => Ok(None),
    }
}

const EXAMPLE: &str = "provider = \"aws-elastic-ip 198.51.100.10\"";

impl Table<'_> {
    pub(crate) fn provider(&self, nodes: &[Node]) -> Result<Option<Provider>> {
        self.parsed("provider", EXAMPLE, |text| {
            let provider: Provider = text.parse()?;
            let moved = provider
                .arguments
                .first()
                .filter(|_| provider.program.starts_with(DIRECTORY));
            match nodes
                .iter()
                .find(|node| moved.is_some_and(|ip| ip.parse().is_ok_and(|ip| node.has_ip(ip))))
            {
                Some(node) => Err(format!(
                    "would move the address of {}; give that node a private address that stays",
                    node.name
                )),
                None => Ok(provider),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: &str = "resource = 'r'\njournal = { size = '16MiB' }\nvolume = [{ name = 'db', size = '1GiB' }]\n\
        [[node]]\nname = 'a'\naddress = '127.0.0.1:7001'\ndata_dir = '/d'\nrun_dir = '/r'\n";
    const SERVICE: &str = "[service]\nmount = { db = '/srv/db' }\n";

    fn parse(tables: &str, value: &str) -> std::result::Result<Config, String> {
        let text = format!("{NODE}{tables}provider = '{value}'\n");
        Config::parse("/etc/r.toml".as_ref(), &text).map_err(|error| error.to_string())
    }

    #[test]
    fn both_tables_take_an_included_program_or_a_path() {
        for table in [SERVICE, "[failover]\ncommand = '/bin/serve'\n"] {
            for (value, program) in [
                (
                    "aws-elastic-ip",
                    "/usr/lib/replicator/providers/aws-elastic-ip",
                ),
                ("/opt/own", "/opt/own"),
            ] {
                let config = parse(table, &format!(" {value} 198.51.100.10  $x")).unwrap();
                let provider = config.provider().unwrap();
                assert_eq!(provider.program, Path::new(program));
                assert_eq!(provider.arguments, ["198.51.100.10", "$x"]);
            }
        }
    }

    #[test]
    fn a_value_that_would_fail_at_a_failover_is_refused() {
        for (more, value, words) in [
            ("", "aws 198.51.100.10", "names no program"),
            ("", "aws-elastic-ip", "needs an IPv4 address"),
            ("", "aws-private-ip 10.0.0.9/24", "needs an IPv4 address"),
            ("", "/opt/own \"a b\"", "has quotes"),
            ("", "aws-elastic-ip 127.0.0.1", "the address of a"),
            ("[failover]\n", "/opt/own", "belongs under [service]"),
        ] {
            let text = parse(&format!("{SERVICE}{more}"), value).unwrap_err();
            assert!(text.contains(words), "{text}");
        }
    }
}
