//! Names Pacemaker's way for the verbs that do Pacemaker's job. They keep their effects and exit
//! codes, because a recovery needs them.

use std::path::Path;

use repl_base::Failure;
use repl_base::nodes::in_use::{self, Renamed};
use repl_base::system::host::host_name;
use repl_cluster::admin::client::status_of;
use repl_cluster::admin::{ExitCode, Role};
use repl_pacemaker::host;
use repl_volume::attach::agent;

use super::verb::Verb;

/// What the admin wants.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Aim {
    ServeHere,
    Force,
    LeaveHere,
    /// The verb needs a Secondary.
    Discard,
    /// The verb needs devices that reconnect, or none.
    Restart,
    Attach,
    /// The verb needs a volume without users.
    FreeVolume,
    Detach,
}

/// The aim of a command with Pacemaker's way to reach it, if Pacemaker manages the node.
pub(super) struct Way(Option<(Aim, String)>);

impl Aim {
    fn of(verb: &Verb) -> Option<Self> {
        Some(match verb {
            Verb::Promote(args) if args.force => Self::Force,
            Verb::Promote(_) => Self::ServeHere,
            Verb::Demote { .. } => Self::LeaveHere,
            Verb::Invalidate { .. } => Self::Discard,
            Verb::Restart(_) => Self::Restart,
            Verb::Attach(args) if args.at.is_none() && !args.check => Self::Attach,
            Verb::RemoveVolume { .. } | Verb::Resize { force: true, .. } => Self::FreeVolume,
            Verb::Detach(args) if agent::manages(args) => Self::Detach,
            _ => return None,
        })
    }

    fn way(self, group: &str, me: &str) -> String {
        match self {
            Self::ServeHere => {
                format!("to move the service here, {}", host::way_to_move(group, me))
            }
            Self::Force => "keep it stopped on all hosts until they have rejoined, with systemctl \
                            stop pacemaker"
                .to_owned(),
            Self::LeaveHere | Self::Discard | Self::Restart => format!(
                "to move the service away, run crm node standby {me}, or pcs node standby {me}"
            ),
            Self::Attach => "it attaches the service's volumes itself, and replctl status --all \
                             says where, or why not"
                .to_owned(),
            Self::FreeVolume | Self::Detach => format!(
                "to free the volumes, run crm resource stop {group}, or pcs resource disable {group}"
            ),
        }
    }
}

impl Way {
    /// Looks before the command runs, because that changes the role or the device.
    pub(super) fn for_command(verb: &Verb, file: &Path, name: Option<&str>) -> Self {
        let find = || {
            let aim = Aim::of(verb).filter(|_| !agent::is_caller())?;
            let name = name.map(str::to_owned).or_else(|| host_name().ok())?;
            let (config, _) = in_use::choose(file, &name, Renamed::Refuse).ok()?;
            let (_, node) = config.node(&name).ok()?;
            let has_role = |role| status_of(node).is_ok_and(|report| report.role == role);
            let concerns_pacemaker = host::manages(&config, node)
                && match aim {
                    Aim::ServeHere => has_role(Role::Secondary),
                    Aim::LeaveHere | Aim::Discard => has_role(Role::Primary),
                    _ => true,
                };
            let group = concerns_pacemaker.then(|| host::service_id(&config))?;
            let way = aim.way(group.as_deref().unwrap_or("GROUP"), &name);
            Some((aim, format!("Pacemaker manages {}: {way}", config.resource)))
        };
        Self(find())
    }

    /// Warns after a command whose effect Pacemaker takes for a failure.
    pub(super) fn warn(&self) {
        if let Some((Aim::ServeHere | Aim::Force | Aim::LeaveHere | Aim::Detach, way)) = &self.0 {
            eprintln!(
                "replctl: warning: a running Pacemaker takes this for a failure, and reverses it. {way}"
            );
        }
    }

    pub(super) fn refusal(&self, failure: &Failure) -> String {
        match (&self.0, failure.exit_code()) {
            (None, _) | (_, ExitCode::Usage | ExitCode::Unreachable) => failure.line(),
            (Some((Aim::FreeVolume | Aim::Restart, _)), code) if code != ExitCode::InUse => {
                failure.line()
            }
            (Some((_, way)), _) => format!("{way}. By hand, this was refused: {}", failure.line()),
        }
    }
}
