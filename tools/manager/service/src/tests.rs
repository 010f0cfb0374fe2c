//! Tests that the state files of a released version's protected hosts open whole.

use std::fs;
use std::path::Path;
use std::time::UNIX_EPOCH;

use repl_cluster::admin::hardware::KnownHosts;
use repl_cluster::config::history::{Digest, History};
use repl_cluster::manager::admin::inventory::Step;
use repl_cluster::manager::admin::offer::record_path;
use repl_cluster::manager::admin::placement::Orders;
use repl_cluster::manager::node::protection::step;
use repl_cluster::manager::node::service_run;
use repl_cluster::node::backups::ResultFile;
use repl_cluster::node::history;
use repl_cluster::tls::identity::Identity;
use repl_testing::released::{active_hosts, assert_read_whole, standbys};
use serde_json::to_value;

use crate::files::footprint::Footprint;
use crate::{offer, record};

fn parse<T: serde::de::DeserializeOwned>(file: &Path) -> T {
    serde_json::from_slice(&fs::read(file).unwrap()).unwrap()
}

#[test]
fn the_config_keeps_its_secret_and_its_place_in_the_history() {
    for host in active_hosts() {
        let (file, service) = (&host.config.file, host.config.service.as_ref().unwrap());
        assert_eq!(service.units, ["mariadb.service", "asterisk.service"]);
        assert!(Identity::load(&host.config, &host.node).unwrap().is_some());
        let history = History::parse(&fs::read(History::path(file)).unwrap());
        let digest = Digest::of(&fs::read_to_string(file).unwrap());
        assert_eq!(history.newest(), Some(digest));
    }
}

#[test]
fn a_host_stays_protected_and_keeps_its_orders_backups_and_events() {
    for host in active_hosts().iter().chain(&standbys()) {
        let node = &host.node;
        assert_eq!(step(node).unwrap(), Step::Protected);
        let orders: Orders = parse(&Orders::path(node));
        assert!(orders.maintenance.is_on && !orders.stopped.is_on);
        let lines = fs::read_to_string(node.events_file()).unwrap();
        let events = history::read_since(node, UNIX_EPOCH).unwrap();
        assert_eq!(
            events.len(),
            lines.lines().filter(|l| !l.is_empty()).count()
        );
        let other = if node.name == "pbx-a" {
            "pbx-b"
        } else {
            "pbx-a"
        };
        assert_eq!(KnownHosts::load(node).of(other).len(), 2);
    }
    for host in standbys() {
        for file in ResultFile::ALL {
            let results = file.load(&host.node);
            assert_read_whole(&file.path(&host.node), to_value(&results));
            assert_eq!(results.good.unwrap().node, "pbx-a");
        }
    }
}

#[test]
fn the_running_service_keeps_its_record_footprint_and_offer() {
    for host in active_hosts() {
        let node = &host.node;
        let run = record::Record::load(&node.run_dir).unwrap().unwrap();
        assert_read_whole(&service_run::path(&node.run_dir), to_value(&run));
        assert!(run.is_running && !run.needs_start_for(host.config.service.as_ref().unwrap()));
        let footprint = Footprint::load(node).unwrap();
        assert_read_whole(&Footprint::path(node), to_value(footprint));
        let offer: offer::Record = parse(&record_path(node));
        assert_read_whole(&record_path(node), to_value(&offer));
        assert!(!offer.entries.is_empty());
    }
}
