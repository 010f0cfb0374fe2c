//! Looks at the room of each host that a command affects, before the command changes anything.

use std::collections::BTreeMap;

use repl_cluster::admin::client::Client;
use repl_cluster::admin::protocol::{Request, Response};
pub use repl_cluster::admin::room::{Data, Need, Outlook, Size};
use repl_cluster::config::{Config, Node, NodeRole};
use repl_cluster::node::room::look;

use super::on_disk;
use super::queries::ask_each;
use crate::Failure;

/// The outlook of each host by its name, or the reason why it has none.
#[derive(Debug)]
pub struct Survey(Vec<(String, Result<Outlook, String>)>);

impl Survey {
    /// Asks the data nodes among `hosts` at once. This process examines the host of `me` itself.
    pub fn of<'a>(
        config: &Config,
        me: &Node,
        hosts: impl IntoIterator<Item = &'a Node>,
        need: impl Fn(&Node) -> Need + Sync,
    ) -> Self {
        let hosts = hosts.into_iter().filter(|host| host.role == NodeRole::Data);
        let outlook = |host: &Node| (host.name.clone(), ask(config, me, host, need(host)));
        Self(ask_each(hosts, outlook))
    }

    /// Asks the silent hosts again with an edited `config`, whose addresses or secret they may have
    /// applied already.
    #[must_use]
    pub fn or_with(
        mut self,
        config: &Config,
        me: &Node,
        need: impl Fn(&Node) -> Need + Sync,
    ) -> Self {
        let is_silent = |host: &&Node| {
            let mut answers = self.0.iter();
            answers.any(|(name, outlook)| *name == host.name && outlook.is_err())
        };
        let again = Self::of(config, me, config.nodes.iter().filter(is_silent), need);
        for (name, outlook) in again.0.into_iter().filter(|(_, outlook)| outlook.is_ok()) {
            if let Some((_, first)) = self.0.iter_mut().find(|(host, _)| *host == name) {
                *first = outlook;
            }
        }
        self
    }

    /// Asks all data nodes for the room for the same data.
    pub fn for_data(config: &Config, me: &Node, data: &BTreeMap<String, Data>) -> Self {
        Self::of(config, me, &config.nodes, |_| with_data(data.clone()))
    }

    /// Asks `target` for the room for a copy of the stores of `source`. A copy `is_staged` if the target
    /// has data to keep meanwhile.
    pub fn for_copy(
        config: &Config,
        me: &Node,
        source: Option<&Node>,
        target: &Node,
        is_staged: bool,
    ) -> Self {
        let source = source.and_then(|source| ask(config, me, source, Need::default()).ok());
        let used = source.unwrap_or_default().used_bytes.into_iter();
        let data = BTreeMap::from_iter(used.map(|(name, bytes)| (name, Data::Contents { bytes })));
        let need = |_: &Node| Need {
            is_staged,
            ..with_data(data.clone())
        };
        Self::of(config, me, [target], need)
    }

    /// Names each host that the command would fill, with the remedy.
    pub fn refusal(&self) -> Option<String> {
        let answers = self.0.iter();
        let known = answers.filter_map(|(host, outlook)| Some((host, outlook.as_ref().ok()?)));
        let texts = Vec::from_iter(known.flat_map(|(host, found)| named(host, &found.refusals)));
        (!texts.is_empty()).then(|| texts.join("; "))
    }

    /// Names each host whose stores can outgrow their disk, and each that was not looked at.
    pub fn warnings(&self) -> Vec<String> {
        let texts = self.0.iter().flat_map(|(host, outlook)| match outlook {
            Ok(found) => named(host, &found.warnings).collect(),
            Err(why) => vec![format!(
                "the free space of {host} was not looked at ({why}): run replctl check there"
            )],
        });
        texts.collect()
    }

    /// Prints the [`Self::warnings`].
    pub fn warn(&self) {
        for text in self.warnings() {
            eprintln!("replctl: warning: {text}");
        }
    }

    /// Fails with the [`Self::refusal`], or else prints the warnings.
    pub fn require_room(&self) -> Result<(), Failure> {
        if let Some(why) = self.refusal() {
            return Err(Failure::Failed(format!("no space {why}")));
        }
        self.warn();
        Ok(())
    }
}

fn with_data(data: BTreeMap<String, Data>) -> Need {
    Need {
        data,
        ..Need::default()
    }
}

fn named(host: &str, texts: &[String]) -> impl Iterator<Item = String> {
    texts.iter().map(move |text| format!("on {host}: {text}"))
}

fn ask(config: &Config, me: &Node, host: &Node, need: Need) -> Result<Outlook, String> {
    if host.name == me.name {
        return Ok(look(config, me, &on_disk::volumes(config, me), &need));
    }
    let mut client = Client::query_remote(config, me, host).map_err(|why| why.to_string())?;
    match client.request(&Request::Room { need }) {
        Ok(Response::Room(outlook)) => outlook,
        Ok(_) => Err("its repld is an older version, or its config lacks this host".to_owned()),
        Err(error) => Err(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_host_is_named_and_a_silent_one_is_never_fine() {
        let outlook = |refusals: &[&str]| Outlook {
            refusals: refusals.iter().map(ToString::to_string).collect(),
            warnings: vec!["sparse".into()],
            ..Outlook::default()
        };
        let mut survey = Survey(vec![
            ("a".into(), Ok(outlook(&[]))),
            ("b".into(), Err("old".into())),
        ]);
        let unseen = "the free space of b was not looked at (old): run replctl check there";
        assert_eq!(survey.warnings(), ["on a: sparse", unseen]);
        survey.require_room().unwrap();
        let full = ["c", "d"].map(|host| (host.into(), Ok(outlook(&["full"]))));
        survey.0.extend(full);
        let refusal = survey.require_room().unwrap_err().line();
        assert_eq!(refusal, "no space on c: full; on d: full");
    }
}
