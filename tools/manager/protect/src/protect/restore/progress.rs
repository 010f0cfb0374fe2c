//! The durable progress of a restore, which is a part of `protect`'s record.

use repl_cluster::manager::admin::inventory::Step as Stage;
use repl_cluster::manager::admin::placement::Switch;
use serde::{Deserialize, Serialize};

use super::args::Request;

/// The state of the volumes during a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum State {
    /// The volumes have their old files.
    Untouched,
    /// The volumes may be half restored.
    Writing,
    /// The volumes have the backup's files, and the service may have written to those.
    Written,
}

/// The restore's own order to stop the service.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum OwnStop {
    /// The record is from 0.4.0 or earlier.
    #[default]
    Unrecorded,
    NotGiven,
    /// The order is recorded before it is given.
    Given(Switch),
}

/// The part of the record that exists while its step is [`Stage::Restoring`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::protect) struct Progress {
    pub(super) request: Request,
    /// The id of the backup. A repeated command must not take a newer one.
    pub(super) snapshot: String,
    pub(super) volumes: Vec<String>,
    pub(super) state: State,
    /// The record of the mark from before the first write.
    pub(super) mark: Option<String>,
    /// Whether the restore also sets up the service on this host.
    pub(super) installs: bool,
    /// Whether the operator had stopped the service before.
    pub(super) was_stopped: bool,
    #[serde(default)]
    pub(super) own_stop: OwnStop,
    pub(super) step_before: Stage,
    /// Whether this host's own units may be stopped. The rest then needs no repository.
    #[serde(default)]
    pub(super) is_switching: bool,
    /// Whether the switch has written the settings and the section, which the operator may edit then.
    #[serde(default)]
    pub(super) is_installed: bool,
    /// Whether only the start of the service is left. The service may be running by now.
    #[serde(default)]
    pub(super) is_handed_over: bool,
    /// The text for the end of the restore.
    pub(super) outcome: Option<String>,
    /// When the last step began, in Unix milliseconds.
    pub(super) ended_ms: Option<u64>,
}

impl Progress {
    /// Whether a command with these options asks for the same result as the interrupted one.
    pub(super) fn is_repeated_by(&self, given: &Request) -> bool {
        let is_other = |at: &String| at.len() < 8 || !self.snapshot.starts_with(at);
        let mut given = Request {
            scratch: None,
            alone: false,
            ..given.clone()
        };
        given.at = given.at.filter(is_other);
        given.or(self.request.clone()) == self.request
    }

    /// Returns the stop that this restore has to lift. `stopped` is the order in force.
    pub(super) fn stop_to_lift(&self, stopped: Switch) -> Option<Switch> {
        let own = match self.own_stop {
            OwnStop::Unrecorded => stopped,
            OwnStop::NotGiven => return None,
            OwnStop::Given(own) => own,
        };
        // An older order is in force while the own one has only reached another host.
        (!self.was_stopped && own.is_on && stopped <= own).then_some(own)
    }

    /// Chooses the order that replaces `stopped`.
    pub(super) fn note_stop(&mut self, stopped: Switch, unix_ms: u64) {
        self.was_stopped = stopped.is_on && self.stop_to_lift(stopped).is_none();
        self.own_stop = OwnStop::Given(stopped.set(true, unix_ms));
    }

    /// Notes the end of the restore, and returns the step of the record from then on.
    pub(super) fn note_end(&mut self, is_supervised: bool, unix_ms: u64) -> Stage {
        self.ended_ms = (self.state == State::Written).then_some(unix_ms);
        match self.installs && is_supervised {
            true => Stage::Protected,
            false => self.step_before,
        }
    }
}
