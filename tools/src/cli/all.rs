//! `replctl status --all`: queries all nodes in parallel at their replication addresses, and
//! combines the answers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

use nbd_server::admin::remote::OLDER_PAUSE;
use nbd_server::admin::{AdminError, ExitCode};
use nbd_server::config::{Config, Node, NodeRole};
use nbd_server::internal::admin::{Judgement, Request, Response, Silence, SilenceKind};
use nbd_server::internal::protection::{Inventory, Query};
use serde::Serialize;

use super::requests::{Screen, StatusWithCodes, without_clock_values};
use crate::Failure;
use crate::nodes::survey::{Reply, ask_all, ask_each, connect, judge, status_of};
use crate::service::hosts::differing_service_keys;
use crate::ui::output::{Reader, print_styled};
use crate::ui::status::Asked;
use crate::ui::{explain, status};

/// How long a watched node may be silent. It normally sends a status every second.
const SILENCE: Duration = Duration::from_secs(3);
/// The delay before an unreachable node is queried again, and the wait for an inventory.
const PAUSE: Duration = Duration::from_secs(1);

/// The JSON output.
#[derive(Serialize)]
struct ClusterJson<'a> {
    resource: &'a str,
    verdict: &'a Judgement,
    nodes: Vec<NodeJson<'a>>,
}

#[derive(Serialize)]
struct NodeJson<'a> {
    node: &'a str,
    /// The reason why the node did not answer; null if it did.
    error: Option<&'a str>,
    status: Option<StatusWithCodes<'a>>,
}

/// Prints the status of all nodes; with `watch`, again at every change. `node` is the local node.
pub(super) fn show_all(
    config: &Config,
    node: &Node,
    json: bool,
    watch: bool,
) -> Result<(), Failure> {
    let screen = Screen::new(json);
    if !watch {
        let replies = ask_all(config, node);
        let answered = require_an_answer(config, &replies);
        let mut text = text(config, &replies, &screen, false)?;
        if !json {
            let hosts = inventories(config, node, &replies);
            text += &differences(&hosts);
            text.extend(hosts.iter().filter_map(not_loaded));
        }
        // If no node answers, the advice is part of the error.
        if answered.is_ok() || json {
            print_styled(&text)?;
        } else {
            eprint!("{text}");
        }
        return answered;
    }
    let (sender, receiver) = channel();
    let shared = Arc::new((config.clone(), node.clone()));
    for index in 0..config.nodes.len() {
        let (shared, sender) = (Arc::clone(&shared), sender.clone());
        std::thread::spawn(move || follow(&shared.0, &shared.1, index, &sender));
    }
    let mut replies = vec![None; config.nodes.len()];
    let mut last = None;
    while let Ok((index, new)) = receiver.recv() {
        replies[index] = Some(new);
        for (index, new) in receiver.try_iter() {
            replies[index] = Some(new);
        }
        // Wait for a first answer or error from every node, which takes a few seconds at most.
        let Some(replies) = replies.iter().cloned().collect::<Option<Vec<Reply>>>() else {
            continue;
        };
        let shown: Vec<_> = replies
            .iter()
            .map(|s| s.as_ref().map(without_clock_values).map_err(Clone::clone))
            .collect();
        if last.as_ref() == Some(&shown) {
            continue;
        }
        if last.is_none() {
            require_an_answer(config, &replies)?;
        }
        last = Some(shown);
        if screen.redraw(&text(config, &replies, &screen, true)?)? == Reader::Closed {
            break;
        }
    }
    Ok(())
}

/// Returns the inventories of the data hosts that have answered, and answer again without delay.
fn inventories<'a>(config: &'a Config, me: &Node, replies: &[Reply]) -> Vec<(&'a str, Inventory)> {
    let hosts = config.nodes.iter().zip(replies);
    let hosts = hosts.filter(|(host, reply)| host.role == NodeRole::Data && reply.is_ok());
    let answers = ask_each(hosts, |(host, _)| {
        let (mut client, query) = (connect(config, me, host).ok()?, Query::default());
        client.submit(&Request::Inventory { query }).ok()?;
        match client.receive(Some(PAUSE)) {
            Ok(Response::Inventory(Ok(inventory))) => Some((host.name.as_str(), inventory)),
            _ => None,
        }
    });
    answers.into_iter().flatten().collect()
}

/// Returns a line for a host that runs with older settings than its file has.
fn not_loaded((name, host): &(&str, Inventory)) -> Option<String> {
    let sections = Vec::from_iter(host.not_loaded.clone()?).join(", ");
    let line =
        format!("{name} has not loaded its changes to {sections}. Run replctl adjust there.\n");
    (!sections.is_empty()).then_some(line)
}

/// Returns a line for each host whose config file differs from that of the first host.
fn differences(hosts: &[(&str, Inventory)]) -> String {
    let mut hosts = hosts.iter().filter(|(_, host)| !host.settings.is_empty());
    let Some((first, model)) = hosts.next() else {
        return String::new();
    };
    let line = |(name, host): &(&str, Inventory)| {
        let mut keys = BTreeSet::from_iter(model.settings.keys().chain(host.settings.keys()));
        // `protect` sizes the undo file for each host's disk.
        keys.retain(|key| *key != "undo" && model.settings.get(*key) != host.settings.get(*key));
        let inner = Vec::from_iter(differing_service_keys(model, host)).join(", ");
        let shown = |key: &String| match key == "service" && !inner.is_empty() {
            true => format!("service ({inner})"),
            false => key.clone(),
        };
        let keys = Vec::from_iter(keys.into_iter().map(shown)).join(", ");
        // The verdict names a host on which `protect` has yet to run.
        (!keys.is_empty() && model.section.is_empty() == host.section.is_empty()).then(|| {
            format!(
                "The config files of {first} and {name} differ in: {keys}. Make them equal, and \
                 run replctl adjust.\n"
            )
        })
    };
    hosts.filter_map(line).collect()
}

/// Forwards each status of one node to `sender`, reconnecting as needed, until the receiver is
/// dropped.
fn follow(config: &Config, node: &Node, index: usize, sender: &Sender<(usize, Reply)>) {
    let to = &config.nodes[index];
    loop {
        let connected = connect(config, node, to).and_then(|mut client| {
            client.submit(&Request::Watch)?;
            Ok(client)
        });
        let (error, pause) = match connected {
            Ok(mut client) => loop {
                let answer = client.receive(Some(SILENCE)).map_err(Silence::from);
                match answer.and_then(status_of) {
                    Ok(status) => {
                        if sender.send((index, Ok(status))).is_err() {
                            return;
                        }
                    }
                    Err(error) => break (error, PAUSE),
                }
            },
            Err(error) if error.kind == SilenceKind::Older => (error, OLDER_PAUSE),
            Err(error) => (error, PAUSE),
        };
        if sender.send((index, Err(error))).is_err() {
            return;
        }
        std::thread::sleep(pause);
    }
}

/// Fails if no node answered.
pub(super) fn require_an_answer(config: &Config, replies: &[Reply]) -> Result<(), Failure> {
    let errors: Option<Vec<_>> = replies
        .iter()
        .map(|s| Some(s.as_ref().err()?.why.as_str()))
        .collect();
    let Some(errors) = errors else {
        return Ok(());
    };
    let text = format!(
        "no node of {} answers: {}",
        config.resource,
        errors.join("; ")
    );
    Err(AdminError::new(ExitCode::Unreachable, text).into())
}

fn text(
    config: &Config,
    replies: &[Reply],
    screen: &Screen,
    line: bool,
) -> Result<String, Failure> {
    let verdict = judge(config, replies);
    let asked = config.nodes.iter().zip(replies).map(|(node, reply)| Asked {
        node: &node.name,
        said: reply.as_ref().map_err(|silence| silence.why.as_str()),
    });
    if screen.json {
        let nodes = asked.map(|asked| NodeJson {
            node: asked.node,
            error: asked.said.err(),
            status: asked
                .said
                .ok()
                .map(|report| StatusWithCodes::new(report, config)),
        });
        let all = ClusterJson {
            resource: &config.resource,
            verdict: &verdict,
            nodes: nodes.collect(),
        };
        return screen.json(&all, line);
    }
    let table = status::all(
        &config.resource,
        &verdict,
        &Vec::from_iter(asked),
        screen.colour,
    );
    let codes = replies
        .iter()
        .flatten()
        .flat_map(|report| report.codes(config));
    Ok(table + &explain::hint_for(&verdict.causes, codes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::assert_contains;

    #[test]
    fn one_answer_is_enough() {
        let site = crate::testing::Site::new("ab");
        let silent = || Err("late".to_owned().into());
        require_an_answer(&site.config, &[silent(), Ok(status::example().into())]).unwrap();
        let failure = require_an_answer(&site.config, &[silent(), silent()]).unwrap_err();
        assert_eq!(failure.exit_code(), ExitCode::Unreachable);
    }

    #[test]
    fn hosts_are_named_with_the_settings_in_which_their_files_differ() {
        let host = |name, text: &str| {
            let settings = nbd_server::internal::protection::checksums(text);
            (
                name,
                Inventory {
                    settings,
                    ..Inventory::default()
                },
            )
        };
        let mut hosts = [
            host("older", ""),
            host("a", "[policy]\nx = 1\ny = 2\n[undo]\nsize = 1"),
            host("b", "# Same.\npolicy = { y = 2, x = 1 }"),
            host("c", "[policy]\nx = 1\ny = 3\n[notify]"),
        ];
        let text = differences(&hosts);
        assert_contains(&text, &["of a and c differ in: notify, policy."]);
        assert_eq!(text.lines().count(), 1, "{text}");
        hosts[3].1.section = "[service]".into();
        assert_eq!(differences(&hosts), "");
    }
}
