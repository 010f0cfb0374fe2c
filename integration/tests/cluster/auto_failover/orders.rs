//! `replctl maintenance` and `replctl service` hold on all hosts, and across reboots.

use super::moves::{assert_refused, await_ready};
use super::verdicts::await_verdict;
use super::*;

impl Failover {
    /// Runs a command that must succeed, and returns its messages.
    fn order(&self, node: usize, command: &str) -> String {
        let words = Vec::from_iter(command.split(' '));
        let (code, message) = self.scene.ctl_with_input(node, &words, "");
        assert_eq!(code, 0, "{command}: {message}");
        message
    }

    fn power_off(&mut self, node: usize) {
        self.processes[node].kill().expect("killed");
        self.processes[node].wait().expect("it was ours");
        self.scene.cluster.kill(node).expect("killed");
    }

    fn boot(&mut self, node: usize) {
        self.scene.cluster.start(node).expect("it starts again");
        self.processes[node] = self.spawn(node);
    }
}

#[test]
fn in_maintenance_nothing_is_restarted_or_promoted_but_the_lease_stops_the_service() {
    let mut guarded = await_ready(Failover::with_nodes(Scene::serving));
    let failover = &mut guarded.0;
    failover.order(1, "maintenance on");
    assert_refused(&failover.scene, 2, &["move", "pbx-b"], 1, "maintenance off");
    assert_refused(&failover.scene, A, &["can-stop"], 10, "maintenance off");

    let end = failover.dir.path().join("end-pbx-a");
    std::fs::write(&end, "").expect("written");
    await_verdict(&failover.scene, |health, text| {
        health == "degraded"
            && text.starts_with("pbx-a serves the disk, but the service is stopped")
    });
    std::fs::remove_file(end).expect("removed");
    let starts = failover.starts().len();
    assert!(failover.order(2, "service start").contains("runs on pbx-a"));

    failover.scene.cluster.kill(A).expect("killed");
    failover.await_stop(A);
    await_verdict(&failover.scene, |_, text| {
        text.contains("no node is promoted during maintenance")
    });
    // This command returns only after each auto-failover has gone through its loop again.
    assert_refused(
        &failover.scene,
        1,
        &["service", "start"],
        1,
        "none is promoted",
    );
    assert_eq!(failover.starts().len(), starts + 1);
    assert!(!(failover.stderr(1) + &failover.stderr(2)).contains("promoting"));
    failover.order(1, "maintenance off");
    assert_ne!(failover.await_start(starts + 1), A);
}

#[test]
fn a_stop_survives_reboots_and_binds_a_host_that_was_off() {
    let mut guarded = await_ready(Failover::with_nodes(Scene::serving));
    let failover = &mut guarded.0;
    failover.power_off(2);
    assert!(
        failover
            .order(1, "service stop")
            .contains("pbx-c does not answer")
    );
    assert_eq!(failover.log().last().expect("a line"), "stop pbx-a");
    let starts = failover.starts().len();
    failover.power_off(1);
    failover.power_off(A);

    // Only the disk of pbx-a has the order, and pbx-c is Primary when its auto-failover starts.
    for node in [A, 2] {
        failover.scene.cluster.start(node).expect("it starts again");
    }
    failover.order(2, "promote");
    failover.processes[2] = failover.spawn(2);
    await_verdict(&failover.scene, |_, text| {
        text.starts_with("pbx-c serves the disk, but the service is stopped")
    });
    failover.boot(1);
    failover.scene.await_caught_up(1, 2);
    await_verdict(&failover.scene, |_, text| {
        !text.contains("not running on pbx-b")
    });
    assert!(failover.order(1, "move pbx-b").contains("pbx-b is Primary"));
    assert_eq!(failover.starts().len(), starts);
    failover.order(A, "service start");
    assert_eq!(failover.await_start(starts), 1);
}
