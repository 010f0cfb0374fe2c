//! The plan for a terminal: the data that moves, the units that stop, and the operator's own tasks.

use std::fmt::Display;

use repl_cluster::config::size;
use repl_cluster::manager::admin::inventory::Step as Stage;
use repl_service::files::carry::proposal::RISK;
use repl_service::listeners;

use super::facts::{Facts, Survey};
use super::job::Job;
use super::{gateways, spare_path};

pub(super) struct Screen {
    text: String,
    /// The subject and the text of each task that `protect` cannot do.
    tasks: Vec<(&'static str, String)>,
}

fn list(items: impl IntoIterator<Item = impl Display>) -> String {
    Vec::from_iter(items.into_iter().map(repl_base::text::line)).join(", ")
}

/// Describes the plan of the host with the data. `left_behind` has a line for each unchosen server.
pub(super) fn first(
    job: &Job<'_>,
    survey: &Survey,
    found: &str,
    left_behind: &str,
    settings: &str,
) -> Screen {
    let service = &job.service;
    let mut screen = Screen::new(&format!("The service can be protected.\n{found}"));
    for mount in &service.mounts {
        let volume = format!("volume {}, which is formatted if it is blank", mount.volume);
        match list(mount.directories.iter().map(|dir| dir.display())).as_str() {
            "" => screen.row("Mounts", &format!("The {volume}.")),
            dirs => screen.row(
                "Moves",
                &format!("{dirs}. They are copied to the {volume}. The originals stay."),
            ),
        }
    }
    screen.stops(
        survey,
        "The cluster starts the service after the last copy, and at each boot.",
    );
    screen.carries(job);
    screen.row("Stays", "The packages, accounts and other settings of each host. replctl status reports when a standby differs.");
    screen.adds(job, survey);
    screen.row("Watches", gateways::text(service).trim());
    screen.text += settings;
    for (address, interface) in super::checks::held_addresses(job) {
        let text = format!(
            "Before you continue, remove {address} from this host's saved network settings, or \
             two hosts can have it after a reboot. It can stay on {interface} for now."
        );
        screen.tasks.push(("network settings", text));
    }
    let addresses = list(service.addresses.iter().map(|address| address.ip));
    if !job.record.was_supervised && !addresses.is_empty() {
        // Behind a provider, the phones use the address that it routes.
        if service.provider.is_none() {
            screen.tasks.push((
                "phones",
                format!("Point the phones, the trunks and any port forwarding to {addresses}."),
            ));
        }
        if service.sends_from_address {
            screen.tasks.push(("carrier", format!("The service will send from {addresses}. Allow that wherever this host's own \
                address is allowed today: at the carrier, in firewalls, and at database or mail servers.")));
        }
    }
    screen.shared_tasks(job);
    screen.tasks.extend(
        left_behind
            .lines()
            .map(|line| ("other servers", line.to_owned())),
    );
    screen
}

/// Describes the plan of a host that takes the section of `model`.
pub(super) fn standby(job: &Job<'_>, survey: &Survey, model: &str) -> Screen {
    let me = &job.node.name;
    let mut screen = Screen::new(&format!(
        "{me} can be a standby for the service of {model}."
    ));
    screen.row(
        "Moves",
        &format!("Nothing. The files of {me} stay, but are not used."),
    );
    screen.stops(
        survey,
        &format!("They stop only on {me}, until it takes over."),
    );
    screen.carries(job);
    screen.adds(job, survey);
    screen.shared_tasks(job);
    screen
}

impl Screen {
    fn new(result: &str) -> Self {
        Self {
            text: format!("{result}\n\n"),
            tasks: Vec::new(),
        }
    }

    fn row(&mut self, label: &str, text: &str) {
        if !text.is_empty() {
            self.text += &format!("{label:<9}{text}\n");
        }
    }

    fn stops(&mut self, survey: &Survey, sequel: &str) {
        if !survey.units.is_empty() {
            self.row("Stops", &format!("{}. {sequel}", list(&survey.units)));
        }
    }

    fn carries(&mut self, job: &Job<'_>) {
        let paths = list(job.service.carry.iter().map(|path| path.display()));
        if !paths.is_empty() {
            self.row(
                "Carries",
                &format!(
                    "{paths}. These replace a host's own files when the service starts there, and \
                only the active host has their jobs."
                ),
            );
            self.row("Risk", RISK);
        }
    }

    fn adds(&mut self, job: &Job<'_>, survey: &Survey) {
        let mut parts = vec!["Settings in the config (--dry-run shows them)".to_owned()];
        let undo_bytes = job
            .record
            .undo_bytes
            .filter(|_| job.config.undo_file(job.node).is_none());
        parts.extend(undo_bytes.map(|bytes| format!("an undo file of {}", size::text(bytes))));
        let probe_file = survey
            .probe_file
            .as_ref()
            .filter(|_| !job.record.was_supervised);
        parts.extend(
            probe_file.map(|file| format!("an endpoint for health checks in {}", file.display())),
        );
        self.row("Adds", &(list(parts) + "."));
    }

    fn shared_tasks(&mut self, job: &Job<'_>) {
        let spares = list(spare_path::added(job).values().flatten());
        if !spares.is_empty() {
            self.tasks.push((
                "firewall",
                format!(
                    "Open TCP {spares} to the other hosts only. Replication gets a spare path \
                there, with TLS; --no-spare-path on the first host declines it."
                ),
            ));
        }
        if job.config.service.is_none() {
            self.tasks.push((
                "firewall",
                "Open the service's ports on every host, because the firewall does not move."
                    .to_owned(),
            ));
        }
        let servers = listeners::problems(&job.service).into_iter();
        self.tasks
            .extend(servers.map(|text| ("other servers", format!("Another server: {text}."))));
    }

    pub(super) fn replace_summary(mut self, facts: &Facts, survey: &mut Survey) {
        // `adjust --all` has shown the change of a protected service already.
        if facts.is_nested && facts.progress.stage == Stage::Protected {
            self.text.clear();
        }
        if !self.tasks.is_empty() {
            self.text += "\nYour tasks, which this command cannot do:\n";
        }
        for (number, (_, text)) in (1..).zip(&self.tasks) {
            self.text += &format!("  {number}.  {text}\n");
        }
        let mut subjects =
            Vec::from_iter(self.tasks.iter().map(|(subject, _)| (*subject).to_owned()));
        subjects.dedup();
        subjects.extend((!survey.warnings.is_empty()).then(|| "the warnings".to_owned()));
        (survey.summary, survey.tasks) = (self.text, Some(subjects));
    }
}
