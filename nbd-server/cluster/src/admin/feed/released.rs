//! Derives facts from the answers of a node of version 0.3 or earlier. The others stay unknown.

use super::{LATE, OBSERVERS_WAIT};
use crate::admin::Report;
use crate::admin::client::Client;
use crate::admin::facts::Facts;
use crate::admin::facts::topics::{
    CONFIG_FILE, ConfigFile, LOADED, Loaded, LoadedService, SUPERVISOR, Supervisor,
};
use crate::admin::inventory::{Inventory, Query};
use crate::admin::protocol::{Request, Response};
use crate::admin::service::ServiceRequest;
use crate::config::section::Parts;
use crate::config::{Config, compare};

pub(super) fn facts(config: &Config, client: &mut Client, report: &Report) -> Facts {
    let (mut facts, request) = (Facts::default(), ServiceRequest::Show);
    // A node closes the connection after a request that its version lacks.
    if report.started_ms.is_none() {
        return facts;
    }
    if let Ok(Response::Service(view)) = client.request(&Request::Service { request }) {
        facts.set(&SUPERVISOR, Ok(view.report.as_ref().map(Supervisor::of)));
    }
    let query = Query::default();
    if report.service.is_some()
        && client.submit(&Request::Inventory { query }).is_ok()
        && let Ok(Response::Inventory(Ok(inventory))) = client.receive(Some(OBSERVERS_WAIT + LATE))
        && let Some(theirs) = with_section(config, &inventory)
    {
        let (service, sections) = (
            theirs.service.as_ref().map(LoadedService::of),
            inventory.settings,
        );
        let storage_digest = service.as_ref().map(|service| service.storage_digest);
        let loaded = Loaded {
            has_notify: (!sections.is_empty()).then(|| sections.contains_key("notify")),
            has_backup: report.backup.is_some(),
            service,
        };
        let file = ConfigFile {
            sections,
            service_keys: compare::service_checksums(&inventory.section),
            not_loaded: inventory.not_loaded.unwrap_or_default(),
            storage_digest,
            step: inventory.step,
            ..ConfigFile::default()
        };
        facts.set(&LOADED, Ok(loaded));
        facts.set(&CONFIG_FILE, Ok(file));
    }
    facts
}

/// Parses this host's config file with the other host's `[service]`.
fn with_section(config: &Config, other: &Inventory) -> Option<Config> {
    let mut parts = Parts::of(&Config::text(&Config::read(&config.file).ok()?)?)?;
    parts.section.clone_from(&other.section);
    Config::parse(&config.file, &parts.text()).ok()
}
