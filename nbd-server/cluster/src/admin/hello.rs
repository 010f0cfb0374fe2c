//! Builds hellos, and gives each its purpose.
//!
//! A connection that does not ask for replication is a *query*. The hello has no field for that. So
//! a query sets the refusal flag, which no version mistakes for replication, and puts a fixed token
//! into the reason. The tokens read like sentences, because older nodes log them, but they are part
//! of the wire format (`docs/internals/format.md`). Only this file knows them.

use std::fmt;

use replicator::meta::config::Name;
use replicator::types::Epoch;
use replicator::wire::hello::{FEATURE_LEVEL, Hello, HelloError, Reason, WIRE_VERSION};

use crate::config::{Config, Node};

/// The token of [`Query::TermEnded`], which the epoch follows in decimal.
const TERM_ENDED: &str = "its process has ended that was Primary of epoch ";

/// The tokens of the queries without an argument.
const TOKENS: [(Query, &str); 6] = [
    (Query::Status, "it is only asked for its status"),
    (Query::Config, "it is only asked which config it has"),
    (Query::Mtu, "it is only tried whether large packets arrive"),
    (
        Query::Absence,
        "it is only asked why there is no connection",
    ),
    (Query::Check, "replctl check only looks"),
    (Query::Burst, "a burst only measures this path"),
];

/// Why a connection was opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    /// Frames follow the hellos.
    Replication,
    /// A query that this version knows.
    Query(Query),
    /// A query of another version. It is answered like [`Query::Check`].
    Unknown,
}

impl Purpose {
    /// Returns the purpose of the first hello of a connection.
    #[must_use]
    pub fn of(hello: &Hello) -> Self {
        let Some(token) = hello.refusal else {
            return Self::Replication;
        };
        let known = TOKENS.iter().find(|(_, known)| *known == token.as_str());
        let term = || token.strip_prefix(TERM_ENDED)?.parse().ok().map(Epoch);
        let query = known.map(|(query, _)| *query);
        let query = query.or_else(|| term().map(Query::TermEnded));
        query.map_or(Self::Unknown, Self::Query)
    }
}

/// A purpose other than replication.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Query {
    /// The admin protocol follows the hellos.
    Status,
    /// Reports that the process has exited in which the sender was Primary of this epoch.
    TermEnded(Epoch),
    /// Exchanges digests and node lists with a connected peer.
    Config,
    /// Tests whether a full packet arrives.
    Mtu,
    /// Finds out why a peer does not dial.
    Absence,
    /// Finds out whether a connection would be accepted, for `replctl check`.
    Check,
    /// Measures the quality of a path. The bursts follow the hellos.
    Burst,
}

impl Query {
    /// Turns a hello into this query. Its node list stays as it is.
    #[must_use]
    pub fn mark(self, hello: Hello) -> Hello {
        Hello {
            nodes: hello.nodes,
            ..hello.refuse(&self.to_string())
        }
    }

    /// Returns why the answering node would refuse a connection. A node that sees no obstacle
    /// repeats the query's token, within words that differ between versions.
    #[must_use]
    pub fn obstacle(self, answer: &Hello) -> Option<Reason> {
        let token = self.to_string();
        answer.refusal.filter(|reason| !reason.contains(&token))
    }
}

/// Writes the token.
impl fmt::Display for Query {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Self::TermEnded(epoch) = self {
            return write!(f, "{TERM_ENDED}{}", epoch.0);
        }
        let known = TOKENS.iter().find(|(query, _)| query == self);
        f.write_str(known.expect("each query has a token").1)
    }
}

/// Builds a hello that asks for replication. The config has already validated the names.
#[must_use]
pub fn between(config: &Config, from: &str, to: &str) -> Hello {
    let name = |text: &str| Name::from(text).unwrap_or_default();
    Hello {
        version: WIRE_VERSION,
        level: FEATURE_LEVEL,
        encrypts: false,
        digest: config.digest(),
        resource: name(&config.resource),
        from: name(from),
        to: name(to),
        nodes: config.node_list(),
        refusal: None,
    }
}

/// Another node has answered than the one that was dialled. The fault is in the config of the node
/// that dialled, which the other node's refusal or certificate would not show.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{cause}, and run replctl adjust there")]
pub struct WrongAddress {
    /// The node whose config is wrong.
    pub host: String,
    /// Who has answered instead of whom.
    pub cause: String,
}

/// Fails if the answer to `from` comes from another node than `to`.
pub fn check_address(
    config: &Config,
    from: &Node,
    to: &Node,
    answer: &Hello,
) -> Result<(), WrongAddress> {
    let error = if answer.resource.as_str() != config.resource {
        HelloError::Resource {
            theirs: answer.resource.to_string(),
            ours: config.resource.clone(),
        }
    } else if answer.from.as_str() != to.name {
        HelloError::From {
            theirs: answer.from.to_string(),
            ours: to.name.clone(),
        }
    } else {
        return Ok(());
    };
    Err(WrongAddress {
        host: from.name.clone(),
        cause: format!("{error} of {}", from.name),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The tokens as released versions send them. They must never change.
    const RELEASED: [(Query, &str); 7] = [
        (Query::Status, "it is only asked for its status"),
        (
            Query::TermEnded(Epoch(17)),
            "its process has ended that was Primary of epoch 17",
        ),
        (Query::Config, "it is only asked which config it has"),
        (Query::Mtu, "it is only tried whether large packets arrive"),
        (
            Query::Absence,
            "it is only asked why there is no connection",
        ),
        (Query::Check, "replctl check only looks"),
        (Query::Burst, "a burst only measures this path"),
    ];

    fn hello() -> Hello {
        let text = "resource = \"r\"\nvolume = [{ name = \"v\", size = \"1GiB\" }]\n\
            journal = { size = \"16MiB\" }\n[[node]]\nname = \"a\"\n\
            address = \"127.0.0.1:7001\"\ndata_dir = \"/d\"\nrun_dir = \"/r\"\n";
        between(&Config::parse("r.toml".as_ref(), text).unwrap(), "a", "b")
    }

    #[test]
    fn each_query_has_its_released_bytes_and_its_row_in_the_manual() {
        let manual = include_str!("../../../../docs/internals/format.md");
        for (query, token) in RELEASED {
            let bytes = query.mark(hello()).encode();
            assert_eq!((bytes[10], usize::from(bytes[224])), (1, token.len()));
            assert_eq!(&bytes[226..][..token.len()], token.as_bytes());
            assert_eq!(bytes[480..505], hello().encode()[480..505]);
            let read = Hello::decode(&bytes).unwrap();
            assert_eq!(Purpose::of(&read), Purpose::Query(query));
            let row = format!("| `{}` |", token.replace("17", "EPOCH"));
            assert!(manual.contains(&row), "{row}");
        }
    }

    #[test]
    fn no_other_text_ends_a_term_or_starts_replication() {
        assert_eq!(Purpose::of(&hello()), Purpose::Replication);
        for text in ["", "a later query", TERM_ENDED, &format!("{TERM_ENDED}1x")] {
            assert_eq!(Purpose::of(&hello().refuse(text)), Purpose::Unknown);
        }
    }

    #[test]
    fn only_an_answer_without_the_token_is_an_obstacle() {
        let obstacle = |text: &str| Query::Check.obstacle(&hello().refuse(text));
        assert_eq!(obstacle("replctl check only looks"), None);
        assert_eq!(obstacle("the peer refused: replctl check only looks"), None);
        assert_eq!(obstacle("b has failed").unwrap().as_str(), "b has failed");
    }
}
