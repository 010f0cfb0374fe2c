//! Encodes the verdict on the cluster, and the outages of its service.

use std::fmt;
use std::iter::zip;
use std::time::Duration;

use repl_cluster::admin::Health;

use super::Scrape;
use super::page::{Page, one_of, tally};
use crate::control::common::news::Ending;

pub(super) fn encode(page: &mut Page<'_>, scrape: &Scrape) -> fmt::Result {
    // Until the first query has ended, only this node's state is known.
    let (health, causes) = match &scrape.verdict {
        Some(verdict) => (verdict.health, Vec::from_iter(verdict.faults())),
        None => (scrape.status.health, Vec::from_iter(&scrape.causes)),
    };
    let help = "The verdict of replctl status --all on this host";
    page.gauges("cluster_health", help, one_of!(Health, health, "health"))?;
    let counts = tally(["code"], causes.iter().map(|cause| [cause.code_name()]));
    page.gauges("cluster_causes", "Causes of the verdict, by code", counts)?;

    let service = scrape.status.service.as_ref();
    let calls = service.and_then(|service| service.calls);
    page.gauge("service_calls", "Calls of the service on this host", calls)?;

    let labels = Ending::ALL.map(|ending| [("remedy", ending.as_str())]);
    let help = "Outages of the service that have ended on this host";
    let counts = scrape.outages.map(|total| total.count);
    page.counters("service_outages", help, zip(labels, counts))?;
    let help = "The length of the outages that have ended on this host";
    let lengths = (scrape.outages).map(|total| Duration::from_millis(total.length_ms));
    page.counters("service_outage_seconds", help, zip(labels, lengths))
}
