//! The part of a device's record that names its point.

use std::path::{Path, PathBuf};

use repl_base::Failure;
use repl_base::system::tree::cannot;
use repl_cluster::host::bounded;
use repl_cluster::host::shell::quoted;
use serde::{Deserialize, Serialize};

use crate::attach::state::State;

const FILE: &str = "shown";

/// The point that a device shows. It is recorded last, when the device is usable.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Shown {
    /// Identifies the resource and the node.
    pub data_dir: PathBuf,
    pub volume: String,
    /// The argument of `--at`.
    pub words: String,
    pub record: String,
    /// The point's time, as `attach` has printed it.
    pub label: String,
}

impl Shown {
    pub(in crate::attach) fn of(state: &State) -> Option<Self> {
        state.recorded().filter(|_| !state.is_force_detached())?;
        serde_json::from_slice(&bounded::read(state.dir().join(FILE)).ok()?).ok()
    }

    pub(super) fn record(&self, state: &State) -> Result<(), Failure> {
        let file = state.dir().join(FILE);
        let written = state.replace(&file, &repl_base::ui::output::to_json(self, false)?);
        written.map_err(cannot("write", &file))
    }

    /// Returns the refusal for a command that wants the device for something else.
    pub(crate) fn is_in_the_way(&self, device: &Path) -> Failure {
        let device = quoted(&device.to_string_lossy());
        failed!(
            "{device} shows {} as it was at {}: choose another device, or run replctl detach \
             {device} first",
            self.volume,
            self.label
        )
    }
}
