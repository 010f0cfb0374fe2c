//! The verdict and `[notify]` report a service that fails, and an `auto-failover` that is missing.

use serde_json::Value;

use super::moves::await_ready;
use super::*;

/// Returns the health and the text of the cluster's verdict.
fn verdict(scene: &Scene) -> (String, String) {
    let all = scene.cluster.expect_done(A, &["status", "--all", "--json"]);
    let all: Value = serde_json::from_str(&all.expect("a status").stdout).expect("JSON");
    let text = |key: &str| all["verdict"][key].as_str().expect("text").to_owned();
    (text("health"), text("text"))
}

pub(super) fn await_verdict(scene: &Scene, condition: impl Fn(&str, &str) -> bool) {
    let began = Instant::now();
    loop {
        let (health, text) = verdict(scene);
        if condition(&health, &text) {
            return;
        }
        assert!(began.elapsed() < BOUND, "{health}: {text}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Adds a `[notify]` command that appends its message to the file `told` beside the service.
fn with_notify(spec: Spec) -> Spec {
    let service = Path::new(spec.more.split('"').nth(1).expect("the command"));
    let notify = service.with_file_name("notify");
    std::fs::write(&notify, "#!/bin/sh\necho \"$1\" >> \"${0%/*}/told\"\n").expect("written");
    std::fs::set_permissions(&notify, std::fs::Permissions::from_mode(0o755)).expect("a program");
    let notify = notify.display();
    Spec {
        more: format!(
            "{}[notify]\ncommand = \"{notify}\"\nafter_ms = 0\n",
            spec.more
        ),
        ..spec
    }
}

#[test]
fn a_service_that_fails_on_every_node_is_reported_until_it_runs_again() {
    let mut guarded = await_ready(Failover::with_nodes(|spec| {
        Scene::serving(with_notify(spec))
    }));
    let failover = &mut guarded.0;
    let dir = failover.dir.path().to_owned();
    let ends = ["a", "b", "c"].map(|node| dir.join(format!("end-pbx-{node}")));
    for end in ends.iter().rev() {
        std::fs::write(end, "").expect("written");
    }
    let service = dir.join("service").display().to_string();
    let names = |text: &str| {
        text.contains(&format!("the service {service} failed on pbx-"))
            && text.contains("exit status: 1")
    };
    await_verdict(&failover.scene, |_, text| names(text));
    await_verdict(&failover.scene, |health, text| {
        assert!(health != "ok" && names(text), "{health}: {text}");
        assert!(!text.contains("replctl promote"), "{text}");
        let told = std::fs::read_to_string(dir.join("told")).unwrap_or_default();
        failover.starts().len() >= 3 && health == "down" && names(&told)
    });

    for end in ends {
        std::fs::remove_file(end).expect("removed");
    }
    await_verdict(&failover.scene, |health, _| health == "ok");
}

#[test]
fn a_node_without_auto_failover_is_reported_until_it_is_started() {
    let mut guarded = await_ready(Failover::with_nodes(Scene::serving));
    let failover = &mut guarded.0;
    failover.processes[2].kill().expect("killed");
    failover.processes[2].wait().expect("it was ours");
    await_verdict(&failover.scene, |health, text| {
        health == "degraded" && text.contains("auto-failover is not running on pbx-c")
    });
    failover.processes[2] = failover.spawn(2);
    await_verdict(&failover.scene, |health, _| health == "ok");
}
