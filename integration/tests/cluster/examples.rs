//! Runs the examples that `--help` and the man pages print, as a shell would.

use std::collections::BTreeSet;
use std::process::Command;

use integration::pages::{commands, sections, verbs};
use integration::{MIB, Scene, small};
use tools::cluster::Spec;

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;

/// Examples that need real hosts or never exit, each with the part of `integration/test.sh` that
/// runs the same verb. The unit tests of `tools` check that these examples parse.
const RUN_ELSEWHERE: &[(&str, &str)] = &[
    ("replctl init ", "init"),
    ("replctl certs metrics ", "monitoring"),
    ("replctl status --nagios", "monitoring"),
    ("replctl attach ", "kernel"),
    ("replctl detach ", "kernel"),
    ("replctl backup", "backup"),
    ("replctl restore ", "restore"),
    ("replctl auto-failover", "pbx"),
    ("replctl move ", "tests"),
    ("replctl maintenance ", "tests"),
    ("replctl service ", "tests"),
    ("replctl mark ", "tests"),
    ("replctl rewind ", "tests"),
    ("replctl protect", "protect"),
    ("replctl drill", "asterisk"),
    ("replctl files", "protected"),
    ("replctl adjust --all", "protected"),
    ("replctl restart", "tests"),
    ("replctl resize --grow ", "mount"),
    ("replctl demo", "demo"),
    ("systemctl ", "hosts"),
    ("repld ", "demo"),
    ("repl-witness ", "tests"),
    ("replctl certs witness", "tests"),
    ("replctl overrule-witness", "tests"),
    ("replctl restore-vote", "tests"),
    ("replctl drbd ", "from-drbd"),
    ("replctl pacemaker ", "managed"),
];

/// Returns the command lines of all examples.
fn all_examples() -> BTreeSet<String> {
    let (mut pending, mut examples) = (commands(), BTreeSet::new());
    while let Some(command) = pending.pop() {
        pending.extend(verbs(&command).map(|(verb, _)| verb.clone()));
        let sections = sections(&command).into_iter();
        for (_, text) in sections.filter(|(heading, _)| heading == "Examples") {
            let text = text.replace("\\\n", "");
            let lines = text
                .lines()
                .filter(|l| !l.is_empty() && !l.starts_with('#'));
            examples.extend(lines.map(str::to_owned));
        }
    }
    examples
}

/// A cluster, and the examples that have not been run on it yet.
struct Operator {
    scene: Scene,
    left: BTreeSet<String>,
}

impl Operator {
    /// Runs a line on a node, with `input` on stdin; it must succeed. Returns all its output.
    #[track_caller]
    fn run_with(&mut self, node: usize, line: &str, input: &str) -> String {
        self.left.remove(line);
        let cluster = &self.scene.cluster;
        let script = format!(
            r#"replctl() {{ "$REPLCTL" --config "$CONFIG" --node "$NODE" "$@"; }}
            repl-fence() {{ "${{REPLCTL%/*}}/repl-fence" --config "$CONFIG" --node "$NODE" "$@"; }}
            {{ {line}; }} <<< "$INPUT" 2>&1"#
        );
        let output = Command::new("bash")
            .args(["-c", &script])
            .current_dir(cluster.dir())
            .env("REPLCTL", &cluster.programs().replctl)
            .env("CONFIG", cluster.config())
            .envs([("NODE", cluster.name(node)), ("INPUT", input)])
            .output()
            .expect("bash runs");
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        // A fence-peer handler reports "fenced and connected" as 4.
        let success = if line.ends_with("fence-peer") { 4 } else { 0 };
        assert_eq!(output.status.code(), Some(success), "{line}: {text}");
        text
    }

    #[track_caller]
    fn run(&mut self, node: usize, lines: &[&str]) {
        for line in lines {
            self.run_with(node, line, "");
        }
    }

    #[track_caller]
    fn await_all_healthy(&mut self) {
        for node in 0..self.scene.cluster.len() {
            self.scene
                .await_status(node, "health ok", |s| s.health == "ok");
        }
    }

    fn daily_use(&mut self) {
        self.run(A, &["replctl promote"]);
        self.await_all_healthy();
        self.run(
            A,
            &[
                "replctl help promote",
                "replctl status --all",
                "replctl status --json",
                "replctl check",
                "replctl can-stop --wait 3600",
                "replctl explain no-quorum",
                "replctl events --since 12h",
                "replctl events --all",
                "replctl incident",
                "replctl top",
                "replctl points",
                "replctl undo --json",
                "replctl adjust --dry-run",
                "replctl adjust",
                "replctl suspend-io",
                "replctl resume-io",
                "replctl upgrade",
                "replctl verify --repair",
                "replctl verify --rate 50MiB",
                "replctl verify --zero-lost",
            ],
        );
        self.run_with(A, "replctl web --hash-password anna", "a long password");
    }

    fn membership(&mut self) {
        self.run(A, &["replctl disconnect pbx-c", "replctl connect pbx-c"]);
        self.await_all_healthy();
        self.run(A, &["replctl drop pbx-c", "replctl return pbx-c"]);
        self.await_all_healthy();
        self.run_with(C, "replctl invalidate", "pbx");
        self.await_all_healthy();
        self.scene.cluster.terminate(C).expect("pbx-c stops");
        self.run(
            C,
            &[
                "replctl dump --meta",
                "replctl dump --sums --verify",
                "replctl create --wipe",
            ],
        );
        self.scene.cluster.start(C).expect("pbx-c starts");
        self.run_with(A, "replctl replace pbx-c", "pbx-c");
        self.await_all_healthy();
    }

    fn fencing(&mut self) {
        for fence in [
            "repl-fence fence pbx-c",
            "DRBD_PEER=pbx-c repl-fence fence-peer",
        ] {
            self.run(A, &[fence, "repl-fence status", "repl-fence unfence pbx-c"]);
        }
        self.await_all_healthy();
    }

    fn volumes(&mut self) {
        let path = self.scene.cluster.config().to_owned();
        let config = std::fs::read_to_string(&path).expect("the config");
        let volume = "\n[[volume]]\nname = \"recordings\"\nsize = \"16MiB\"\n";
        std::fs::write(&path, config.clone() + volume).expect("the config");
        self.run(A, &["replctl add-volume recordings"]);
        self.run_with(A, "replctl remove-volume recordings", "recordings");
        std::fs::write(&path, config).expect("the config");
        self.run(A, &["replctl resize data 2GiB"]);
    }

    /// The nodes share one config file, and so one secret.
    fn certificates(&mut self) {
        let printed = self.run_with(A, "replctl certs new", "");
        let mut words = printed.split_whitespace();
        let secret = words.find(|word| word.len() == 35 && word.matches('-').count() == 5);
        self.run_with(B, "replctl certs join -", secret.expect("a secret"));
        self.run(
            A,
            &[
                "replctl certs",
                "replctl certs client backup",
                "replctl certs nodes --days 365",
            ],
        );
        self.scene.cluster.start_all().expect("the nodes start");
        self.run(A, &["replctl certs roll"]);
        self.run(B, &["replctl adjust"]);
        self.run(C, &["replctl adjust"]);
        self.run(A, &["replctl certs roll --finish"]);
    }
}

#[test]
fn every_example_of_the_help_works() {
    let spec = Spec {
        volumes: vec![("data".into(), 16 * MIB)],
        ..small()
    };
    let mut operator = Operator {
        scene: Scene::configured(spec.clone()),
        left: all_examples(),
    };
    for node in [A, B, C] {
        operator.run(node, &["replctl create"]);
    }
    operator.scene.cluster.start_all().expect("the nodes start");
    operator.daily_use();
    operator.membership();
    operator.fencing();
    operator.volumes();
    operator.run(A, &["replctl demote", "replctl promote"]);
    operator.run(B, &["repl-fence failover"]);
    operator
        .scene
        .cluster
        .terminate_all()
        .expect("the nodes stop");
    operator.certificates();

    let Operator { scene, left } = operator;
    drop(scene);
    let nodes = spec.nodes[..2].to_vec();
    let mut pair = Operator {
        scene: Scene::serving(Spec { nodes, ..spec }),
        left,
    };
    pair.scene.cluster.kill(B).expect("pbx-b dies");
    pair.scene.await_peer_down(A, B);
    pair.run_with(A, "replctl confirm-stopped pbx-b", "pbx-b");

    pair.left.retain(|line| {
        !RUN_ELSEWHERE
            .iter()
            .any(|(start, _)| line.starts_with(start))
    });
    assert!(pair.left.is_empty(), "no test runs {:?}", pair.left);
}
