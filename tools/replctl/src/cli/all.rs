//! `replctl status --all`: queries all nodes in parallel at their replication addresses, and
//! combines the answers.

use std::sync::Arc;
use std::sync::mpsc::channel;
use std::time::Duration;

use repl_base::Failure;
use repl_base::nodes::queries::{Reply, connect, judge};
use repl_base::system::systemd::repld_unit;
use repl_base::ui::explain;
use repl_base::ui::output::{Reader, is_brief, print_styled};
use repl_base::ui::status::{self, Asked};
use repl_cluster::admin::feed::{self, Pace};
use repl_cluster::admin::{AdminError, ExitCode, Health, Judgement};
use repl_cluster::config::{Config, Node};
use repl_pacemaker::reporter::ask_all;
use serde::Serialize;

use super::requests::{
    Screen, StatusWithCodes, optional_report, show_status, without_clock_values,
};

const SECOND: Duration = Duration::from_secs(1);
/// The pace of `--watch`.
const WATCH: Pace = Pace {
    push: Some(SECOND),
    renewal: Duration::MAX,
    pause_max: SECOND,
    refused_pause: SECOND,
};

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
        let text = text(config, node, &replies, &screen, false)?;
        // If no node answers, the advice is part of the error.
        if answered.is_ok() || json {
            print_styled(&text)?;
        } else {
            repl_base::text::styled_to_stderr(&text);
        }
        return answered;
    }
    let (sender, receiver) = channel();
    let shared = Arc::new((config.clone(), node.clone()));
    for index in 0..config.nodes.len() {
        let (shared, sender) = (Arc::clone(&shared), sender.clone());
        std::thread::spawn(move || {
            let (config, node) = &*shared;
            feed::follow(
                WATCH,
                || connect(config, node, &config.nodes[index]),
                |reply| sender.send((index, reply)).is_ok(),
            );
        });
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
        let verdict = judge(config, &replies);
        let shown = (
            shown,
            verdict.differences,
            verdict.summary,
            verdict.causes.len(),
        );
        if last.as_ref() == Some(&shown) {
            continue;
        }
        if last.is_none() {
            require_an_answer(config, &replies)?;
        }
        last = Some(shown);
        if screen.redraw(&text(config, node, &replies, &screen, true)?)? == Reader::Closed {
            break;
        }
    }
    Ok(())
}

/// Prints the short screen for `status` without `--all`, and fails as that verb does in a pipe.
pub(super) fn show_brief(config: &Config, node: &Node, named: bool) -> Result<(), Failure> {
    // The detailed form has the messages for a renamed host, and for an absent `repld`.
    if optional_report(node).is_some() {
        let replies = ask_all(config, node);
        if replies
            .iter()
            .flatten()
            .any(|report| report.node == node.name)
        {
            return print_styled(&text(config, node, &replies, &Screen::new(false), false)?)
                .map(drop);
        }
    }
    show_status(config, node, named, false, false)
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
    me: &Node,
    replies: &[Reply],
    screen: &Screen,
    line: bool,
) -> Result<String, Failure> {
    let verdict = judge(config, replies);
    let asked = config.nodes.iter().zip(replies).map(|(node, reply)| Asked {
        node: &node.name,
        said: reply.as_ref().map_err(|silence| match screen.json {
            true => silence.why.as_str(),
            false => &*silence.cause,
        }),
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
    let asked = Vec::from_iter(asked);
    if is_brief() {
        return Ok(match verdict.unused {
            Some(why) => status::unused(
                config,
                me,
                repld_unit(config).as_deref(),
                &verdict,
                why,
                screen.colour,
            ),
            None => status::brief(config, me, &verdict, &asked, screen.colour),
        });
    }
    let table = status::all(&config.resource, &verdict, &asked, screen.colour);
    let codes = replies
        .iter()
        .flatten()
        .filter(|report| report.health != Health::Ok)
        .flat_map(|report| report.codes(config));
    Ok(table + &explain::hint_for(&verdict.causes, codes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_json_repeats_the_advice_of_an_error() {
        let mut config = repl_testing::Site::new("ab").config.clone();
        // The port of a connection's client is taken, and refuses connections.
        let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let client = std::net::TcpStream::connect(server.local_addr().unwrap()).unwrap();
        config.nodes[1].address = client.local_addr().unwrap();
        let silence = connect(&config, &config.nodes[0], &config.nodes[1])
            .err()
            .unwrap();
        let mut status = repl_testing::example_status();
        status.peers[0].connection = repl_cluster::admin::Connection::Connecting;
        let replies = [Ok(status), Err(silence)];
        for json in [false, true] {
            let all = text(
                &config,
                &config.nodes[0],
                &replies,
                &Screen::new(json),
                false,
            )
            .unwrap();
            let line = all.lines().rfind(|line| line.contains("cannot be queried"));
            assert_eq!(line.unwrap().contains("systemctl start"), json, "{all}");
        }
    }

    #[test]
    fn one_answer_is_enough() {
        let site = repl_testing::Site::new("ab");
        let silent = || Err("late".to_owned().into());
        require_an_answer(
            &site.config,
            &[silent(), Ok(repl_testing::example_status())],
        )
        .unwrap();
        let failure = require_an_answer(&site.config, &[silent(), silent()]).unwrap_err();
        assert_eq!(failure.exit_code(), ExitCode::Unreachable);
    }
}
