//! Findings that another program reports.

use repl_cluster::admin::client::{set_findings, status_of};
use repl_cluster::admin::{Code, Problem};

use super::*;

fn healthy(daemon: &Daemon) {
    daemon.publish(|snapshot| snapshot.view.health = Health::Ok);
}

#[test]
fn a_finding_reaches_other_hosts_until_it_is_cleared_or_expires() {
    let dir = TempDir::new().unwrap();
    let config = config(&dir, 2);
    let daemon = Daemon::start(&config, 0);
    let (a, b) = (&config.nodes[0], &config.nodes[1]);
    let found = [Problem::warning(Code::DiskFull, "x fails on a")
        .on("a")
        .fix("fix x")];
    set_findings(a, "test", &found, None).unwrap();

    let mut remote = Client::connect_remote(&config, b, a).unwrap();
    healthy(&daemon);
    let Response::Status(report) = remote.request(&Request::Status).unwrap() else {
        panic!()
    };
    assert_eq!(report.health, Health::Degraded);
    assert_eq!(report.health_reason, "x fails on a; fix x");
    assert_eq!(report.findings, found);

    let clear = Request::SetFindings {
        source: "test".into(),
        findings: Vec::new(),
        lifetime_ms: None,
    };
    assert!(matches!(remote.request(&clear), Ok(Response::Error(_))));
    assert!(status_of(a).unwrap().has(Code::DiskFull));
    set_findings(a, "test", &[], None).unwrap();
    assert!(!status_of(a).unwrap().has(Code::DiskFull));

    set_findings(a, "test", &found, Some(Duration::ZERO)).unwrap();
    assert!(!status_of(a).unwrap().has(Code::DiskFull));
}

#[test]
fn a_renewed_report_shows_each_step_of_protect_at_once() {
    use repl_cluster::admin::feed::{self, Look};
    use repl_cluster::manager::node::protection::{lock_path, record_path};

    let dir = TempDir::new().unwrap();
    let config = config(&dir, 2);
    let (daemon, node) = (Daemon::start(&config, 0), &config.nodes[0]);
    healthy(&daemon);
    let shows = |words: &str| {
        let mut client = Client::connect_to(node).unwrap();
        let report = feed::ask(&mut client, Look::Anew).unwrap();
        report.health_reason.contains(words)
    };
    assert!(!shows("protect"));
    std::fs::create_dir_all(&node.data_dir).unwrap();
    let lock = std::fs::File::create(lock_path(node)).unwrap();
    lock.lock().unwrap();
    std::fs::write(record_path(node), r#"{"step":"leaving"}"#).unwrap();
    assert!(shows("protect --revert is running"));
    lock.unlock().unwrap();
    assert!(shows("protect --revert did not finish"));
    std::fs::remove_file(record_path(node)).unwrap();
    assert!(!shows("protect"));
}
