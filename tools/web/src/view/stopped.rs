//! Finds the services of `[[web.service]]` that run on no host. The verdict does not know them.

use maud::{Markup, html};
use repl_cluster::admin::{Health, Judgement};

use super::name;
use crate::board::{Board, NodeInfo};
use crate::facts::State;

/// The services that the serving host reports as stopped or failed, and that no other host runs.
pub(super) struct Stopped<'a> {
    names: Vec<&'a str>,
    /// The host that serves the disk.
    host: &'a str,
    /// Whether all hosts have reported the states of these services.
    is_certain: bool,
}

impl<'a> Stopped<'a> {
    /// Returns `None` also while the verdict has a graver fault, which explains a stopped service.
    pub(super) fn find(board: &'a Board, infos: &[NodeInfo], found: &'a Judgement) -> Option<Self> {
        let host = found.serves.as_deref()?;
        if found.health == Health::Down || found.is_split() {
            return None;
        }
        let state = |info: &NodeInfo, name: &str| {
            let facts = info.host.as_ref()?.as_ref().ok()?;
            let service = facts.services.iter().find(|own| own.name == name)?;
            Some(service.state).filter(|state| *state != State::Unknown)
        };
        let serving = infos.get(board.config.node(host).ok()?.0)?;
        let is_stopped = |name: &&str| {
            let mut states = infos.iter().filter_map(|info| state(info, name));
            state(serving, name).is_some()
                && states.all(|state| matches!(state, State::Stopped | State::Failed))
        };
        let services = board.config.web.as_ref()?.services.iter();
        let names = Vec::from_iter(services.map(|own| &*own.name).filter(is_stopped));
        let is_certain = std::iter::zip(&board.config.nodes, infos).all(|(node, info)| {
            node.runs_repl_witness() || names.iter().all(|name| state(info, name).is_some())
        });
        (!names.is_empty()).then_some(Self {
            names,
            host,
            is_certain,
        })
    }

    pub(super) fn headline(&self) -> String {
        let which = if self.is_certain { "" } else { " that answers" };
        match self.names.as_slice() {
            [name] => format!("{name} runs on no host{which}"),
            names => format!("{} services run on no host{which}", names.len()),
        }
    }

    pub(super) fn step(&self) -> Markup {
        html! {
            div.cause {
                p {
                    "On " a href={ "#node-" (self.host) } { (name(self.host)) }
                    ": start " (name(&self.names.join(", ")))
                }
            }
        }
    }
}
