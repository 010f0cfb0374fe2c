//! Plans `backup --enable`, without I/O.

use std::path::PathBuf;

use repl_base::Failure;
use repl_base::procedure::{self, Plan};
use repl_operate::unapplied::Unapplied;
use serde::{Deserialize, Serialize};
use toml::Table;

/// The only table of the config that the command changes or loads.
pub(super) const TABLE: &str = "backup";

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Facts {
    /// The program, with its option for this config.
    pub(super) replctl: String,
    pub(super) restic_version: (u32, u32),
    pub(super) config_file: ConfigFile,
    pub(super) unapplied: Unapplied,
    /// The file with the repository and its password.
    pub(super) access_file: PathBuf,
    pub(super) access_mode: u32,
    /// The repository's address, without a login.
    pub(super) place: String,
    /// The files and logins with which a new host opens the repository.
    pub(super) needs: Vec<String>,
    /// `None` if the repository has not opened at once. It may be missing, or only slow.
    pub(super) backups: Option<Backups>,
    /// `None` if no unit reads this config.
    pub(super) timer: Option<Timer>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum ConfigFile {
    HasTable,
    LacksTable,
    Unwritable(String),
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Backups {
    /// One line for each other cluster in the repository.
    pub(super) of_others: Vec<String>,
    pub(super) former: Option<Former>,
}

/// `[backup]` as the last backup has it. With the default retention, a new host could delete backups
/// that the old ones kept.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Former {
    pub(super) id: String,
    pub(super) table: Table,
}

impl Former {
    pub(super) fn line(&self) -> String {
        format!("[backup] gets the settings of backup {}", self.id)
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Timer {
    pub(super) unit: String,
    /// `None` if systemd has not answered.
    pub(super) load_state: Option<String>,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Settings {
    /// `None` stands for the defaults.
    Known(Option<Former>),
    /// The step reads the settings, because the repository has not answered yet.
    Unread,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Step {
    MakePrivate(PathBuf),
    Create(String),
    /// Opens the repository, and records the result for the status.
    Open(String),
    AddTable(Settings),
    Reload,
    EnableTimer(String),
}

impl procedure::Step for Step {
    fn line(&self) -> Option<String> {
        Some(match self {
            Self::MakePrivate(file) => format!("let only its owner read {}", file.display()),
            Self::Create(place) => format!("create the repository {place}, unless it exists"),
            Self::Open(place) => format!("open the repository {place}"),
            Self::AddTable(_) => "add [backup] to the config".to_owned(),
            Self::Reload => "let repld load [backup]".to_owned(),
            Self::EnableTimer(unit) => format!("enable {unit}"),
        })
    }
}

pub(super) fn plan(facts: &Facts) -> Result<Plan<Step>, Failure> {
    check(facts)?;
    let (mut steps, mut summary) = (Vec::new(), Vec::new());
    if facts.access_mode != 0o600 {
        steps.push(Step::MakePrivate(facts.access_file.clone()));
    }
    let settings = match &facts.backups {
        Some(backups) => {
            summary.clone_from(&backups.of_others);
            summary.extend(backups.former.iter().map(Former::line));
            Settings::Known(backups.former.clone())
        }
        None => {
            steps.push(Step::Create(facts.place.clone()));
            Settings::Unread
        }
    };
    steps.push(Step::Open(facts.place.clone()));
    if facts.config_file == ConfigFile::LacksTable {
        steps.push(Step::AddTable(settings));
    }
    // An interrupted run may have written the table.
    steps.push(Step::Reload);
    steps.extend(
        facts
            .timer
            .iter()
            .map(|timer| Step::EnableTimer(timer.unit.clone())),
    );
    Ok(Plan {
        summary: summary.join("\n"),
        ..Plan::new(steps, outcome(facts))
    })
}

fn check(facts: &Facts) -> Result<(), Failure> {
    let refusal = if facts.restic_version < (0, 14) {
        "restic is too old: install 0.14 or later".to_owned()
    } else if let ConfigFile::Unwritable(why) = &facts.config_file {
        why.clone()
    } else if let Some(why) = facts.timer.as_ref().and_then(timer_fault) {
        why
    } else {
        return facts.unapplied.require_only(TABLE);
    };
    Err(Failure::Failed(refusal))
}

fn timer_fault(Timer { unit, load_state }: &Timer) -> Option<String> {
    match load_state.as_deref()? {
        "masked" => Some(format!("{unit} is masked: run systemctl unmask {unit}")),
        "not-found" => Some(format!("{unit} is missing: install the systemd units")),
        _ => None,
    }
}

fn outcome(facts: &Facts) -> String {
    let mut text = match facts.timer {
        Some(_) => String::new(),
        None => format!(
            "no timer reads this config: run `{} backup --if-due` each hour\n",
            facts.replctl
        ),
    };
    text += "keep copies outside the cluster, because no restore works without them:\n";
    text.extend(facts.needs.iter().map(|need| format!("  {need}\n")));
    text + "also keep the key of any encrypted volume, and the files outside the volumes that you \
            need: TLS certificates, firewall rules, your own units and scripts, and container images"
}

pub(super) fn command(facts: &Facts) -> String {
    format!("{} backup --enable", facts.replctl)
}

/// No step stops the service, so the finished ones stay.
pub(super) fn way_back(facts: &Facts) -> Plan<Step> {
    Plan::new(
        Vec::new(),
        format!("`{}` completes the setup", command(facts)),
    )
}
