//! Compares the servers whose facts travel under their names. A host with an older `repld` may
//! lack a profile, which is no difference.

use super::local::{compared, other_files};
use super::versions::{other_versions, with_way_back};
use crate::admin::Code;
use crate::admin::Problem;
use crate::admin::facts::OTHER_VERSION;
use crate::admin::facts::topics::{Entries, SERVERS};
use crate::admin::verdict::harm::Harm;
use crate::admin::verdict::rules::{Found, Pair, Unknown};
use crate::config::Node;
use crate::manager::admin::inventory::{Servers, Traits};

fn of_hosts(pair: Pair<'_>) -> Result<(Servers, Servers), Unknown> {
    let [ours, theirs] = [pair.active, pair.standby].map(|host| match host.facts.has(&SERVERS) {
        true => host.get(&SERVERS),
        false => Ok(Servers::new()),
    });
    Ok((ours?, theirs?))
}

pub(crate) fn versions(pair: Pair<'_>) -> Found {
    let ((ours, theirs), (active, standby)) = (of_hosts(pair)?, pair.names());
    Ok(with_way_back(
        pair,
        other_servers((active, &ours), (standby, &theirs)),
    ))
}

pub(crate) fn files(pair: Pair<'_>) -> Found {
    let ((ours, theirs), is_compared) = (of_hosts(pair)?, compared(pair)?);
    let [ours, theirs] = [(&ours, &theirs), (&theirs, &ours)].map(|(own, other)| {
        let files = common_files(own, other);
        Entries::from_iter(files.filter(|(path, _)| is_compared(path)))
    });
    let (active, standby) = (pair.active.node, pair.standby.node);
    Ok(Vec::from_iter(other_files(
        (active, &ours),
        (standby, &theirs),
        Harm::Drift,
    )))
}

/// Returns the checksums in `own` of the servers that both hosts have.
fn common_files(own: &Servers, other: &Servers) -> impl Iterator<Item = (String, String)> {
    let common = own
        .iter()
        .filter(|(name, _)| matches!(other.get(*name), Some(Some(_))));
    common
        .flat_map(|(_, server)| server)
        .flat_map(|server| server.files.clone())
}

fn other_servers(
    (active, ours): (&str, &Servers),
    (standby, theirs): (&str, &Servers),
) -> Vec<Problem> {
    let mut found = Vec::new();
    for (name, own) in ours {
        if let (Some(own), Some(Some(other))) = (own, theirs.get(name)) {
            found.extend(other_versions(
                (active, &own.versions),
                (standby, &other.versions),
            ));
        }
    }
    for (host, own, peer, other) in [
        (active, ours, standby, theirs),
        (standby, theirs, active, ours),
    ] {
        for (name, _) in own.iter().filter(|(_, server)| server.is_some()) {
            match other.get(name) {
                Some(Some(_)) => {}
                Some(None) => {
                    let text = format!(
                        "{host} has {name}, but the same unit runs another server on {peer}"
                    );
                    let remedy = format!("install the server of {active} on {standby}");
                    found.push(
                        Problem::difference(standby, Code::OtherSettings, Harm::NoData, text)
                            .fix(remedy),
                    );
                }
                None => {
                    let text = format!(
                        "the version and the settings of {name} on {peer} are not compared: \
                         {OTHER_VERSION}, or its config lacks the unit"
                    );
                    found.push(Problem::not_compared(peer, text));
                }
            }
        }
    }
    found
}

/// Applies the rules for versions and files to two hosts whose configs have no `[service]` yet.
#[must_use]
pub fn compare_traits(
    (model, ours): (&Node, &Traits),
    (host, theirs): (&Node, &Traits),
) -> Vec<Problem> {
    let (one, other) = (model.name.as_str(), host.name.as_str());
    let mut found = other_versions((one, &ours.versions), (other, &theirs.versions));
    found.extend(other_servers(
        (one, &ours.servers),
        (other, &theirs.servers),
    ));
    let [ours, theirs] = [(ours, theirs), (theirs, ours)].map(|(own, other)| {
        Entries::from_iter(common_files(&own.servers, &other.servers).chain(own.files.clone()))
    });
    found.extend(other_files((model, &ours), (host, &theirs), Harm::Unknown));
    found
}
