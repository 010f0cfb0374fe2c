//! `replctl can-stop`: tests whether the cluster keeps serving without this host, and waits for it.

use std::time::{Duration, Instant};

use nbd_server::admin::{AdminError, ExitCode, Stopping};
use nbd_server::config::{Config, Node};

use super::all::{ask_all, judge};
use crate::Failure;
use crate::output::print;

/// The pause between two queries of the nodes.
const PAUSE: Duration = Duration::from_millis(500);

pub(super) fn can_stop(config: &Config, node: &Node, wait: Duration) -> Result<(), Failure> {
    let (began, mut told) = (Instant::now(), String::new());
    let why = loop {
        match judge(config, &ask_all(config, node)).stop_of(&node.name) {
            Stopping::Safe(text) => return print(&format!("{text}\n")).map(drop),
            Stopping::Degrades(text) => {
                eprintln!("replctl: warning: {text}");
                return Ok(());
            }
            Stopping::NotYet(why) if began.elapsed() < wait => {
                if why != told {
                    let left = wait.saturating_sub(began.elapsed()).as_secs_f64().ceil();
                    eprintln!("replctl: waiting for up to {left} s, because {why}");
                    told = why;
                }
                std::thread::sleep(PAUSE);
            }
            Stopping::NotYet(why) | Stopping::Never(why) => break why,
            _ => return Err(Failure::UnexpectedAnswer),
        }
    };
    let text = format!("stopping this host stops the service: {why}; see replctl status --all");
    Err(AdminError::new(ExitCode::NoQuorum, text).into())
}
