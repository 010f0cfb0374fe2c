//! A mock `repld` on the admin socket of a [`Site`], and parts for its reports.

use std::ffi::OsString;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::{Arc, Mutex};

use repl_cluster::admin::protocol::{Request, Response};
use repl_cluster::admin::{
    AdminError, DiskState, ExitCode, Role, Status, VerifyCounts, VerifyResult, WriteLeaseStatus,
    to_line,
};
use repl_cluster::config::NodeRole;
use repl_volume::create::{Contents, create};

use super::Site;

/// Reports the example status of pbx-a, and records all other requests.
pub struct MockRepld(Arc<Mutex<State>>);

struct State {
    report: Status,
    commands: Vec<Request>,
    refuses: bool,
}

impl MockRepld {
    pub fn change(&self, change: impl FnOnce(&mut Status)) {
        change(&mut self.0.lock().unwrap().report);
    }

    pub fn refuse_commands(&self) {
        self.0.lock().unwrap().refuses = true;
    }

    /// Returns the commands that have arrived since the last call.
    pub fn take_commands(&self) -> Vec<Request> {
        std::mem::take(&mut self.0.lock().unwrap().commands)
    }
}

impl State {
    fn answer(&mut self, request: Request) -> Response {
        match request {
            Request::Status => return Response::Status(Box::new(self.report.clone())),
            _ if self.refuses => {}
            Request::Promote { .. } => self.report.role = Role::Primary,
            Request::Demote { .. } => self.report.role = Role::Secondary,
            _ => {}
        }
        self.commands.push(request);
        if self.refuses {
            Response::Error(AdminError::new(ExitCode::Failed, "refused"))
        } else {
            Response::DONE
        }
    }
}

fn serve(mut stream: &UnixStream, state: &Mutex<State>) {
    for line in BufReader::new(stream).lines().map_while(Result::ok) {
        let answer = state
            .lock()
            .unwrap()
            .answer(serde_json::from_str(&line).unwrap());
        if stream.write_all(&to_line(&answer).unwrap()).is_err() {
            return;
        }
    }
}

impl Site {
    /// Starts a mock for the first node.
    pub fn mock_repld(&self) -> MockRepld {
        let listener = UnixListener::bind(self.node().admin_socket()).unwrap();
        let state = Arc::new(Mutex::new(State {
            report: example_status(),
            commands: Vec::new(),
            refuses: false,
        }));
        let mock = MockRepld(Arc::clone(&state));
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let state = Arc::clone(&state);
                std::thread::spawn(move || serve(&stream, &state));
            }
        });
        mock
    }

    /// Creates the files of the first node.
    pub fn format(&self) {
        create(&self.config, self.node(), false, Contents::Zeroed).unwrap();
    }

    /// Writes the config file of a site without a witness, and returns its path.
    pub fn save_config(&self) -> &Path {
        let mut text = "resource = \"pbx\"\njournal = { size = \"16MiB\" }\n\
                        volume = [{ name = \"db\", size = \"4MiB\" }]\n"
            .to_owned();
        for node in &self.config.nodes {
            assert_eq!(node.role, NodeRole::Data);
            text += &format!(
                "[[node]]\nname = {:?}\naddress = \"{}\"\ndata_dir = {:?}\nrun_dir = {:?}\n",
                node.name, node.address, node.data_dir, node.run_dir
            );
        }
        std::fs::write(&self.config.file, text).unwrap();
        &self.config.file
    }

    /// Returns the arguments that run the words of `line` on the first node.
    pub fn command_line(&self, line: &str) -> Vec<OsString> {
        let file = self.save_config().to_str().unwrap();
        let options = ["program", "--config", file, "--node", &self.node().name];
        options
            .into_iter()
            .chain(line.split(' '))
            .map(OsString::from)
            .collect()
    }
}

/// Appends the volume `rec`, a copy of the first one in another state.
pub fn add_volume(status: &mut Status, state: DiskState) {
    let mut volume = status.volumes[0].clone();
    (volume.name, volume.disk_state) = ("rec".into(), state);
    status.volumes.push(volume);
}

/// Returns a finished verification that is not clean.
pub fn verified(left_blocks: u64) -> VerifyResult {
    VerifyResult {
        ended: "2026-01-31T02:00:00.000Z".into(),
        by: "pbx-a".into(),
        finished: true,
        clean: false,
        missed: Vec::new(),
        counts: VerifyCounts {
            left_blocks,
            ..VerifyCounts::default()
        },
        findings: Vec::new(),
        lost: Vec::new(),
    }
}

/// Returns write lease 2 of the volume `db`.
pub fn write_lease(owner: Option<&str>, connected: Option<bool>) -> WriteLeaseStatus {
    let lease =
        serde_json::json!({ "volume": "db", "number": 2, "owner": owner, "connected": connected });
    serde_json::from_value(lease).unwrap()
}

/// Returns the status of the Primary pbx-a, which reaches pbx-b but not pbx-c.
pub fn example_status() -> Status {
    serde_json::from_str(
        r#"{"resource":"pbx","node":"pbx-a","role":"Primary","epoch":3,"primary":"pbx-a","quorum":true,
        "suspended":"no","health":"degraded","health_reason":"pbx-c can not be reached",
        "seq":{"admitted":9123,"durable":9123,"committed":9123,"applied":8800},
        "volumes":[{"name":"db","size":8589934592,"disk_state":"UpToDate","nbd_clients":1,
                    "uri":"nbd+unix:///db?socket=/run/nbd.sock"}],
        "peers":[{"name":"pbx-b","role":"Secondary","connection":"Connected","replication":"Established",
                  "disk_state":"UpToDate","durable_seq":9123,"behind_bytes":0,"sync_percent":100.0,
                  "connection_reason":null},
                 {"name":"pbx-c","role":"Unknown","connection":"Connecting","replication":"Off",
                  "disk_state":"DUnknown","durable_seq":null,"behind_bytes":null,"sync_percent":null,
                  "connection_reason":"connection refused"}],
        "version":"0.1.0","memory_locked":true,"last_progress_ms":3,
        "limits":{"journal":{"size":1073741824,"used":1572864},
                  "memory":{"size":null,"used":null,"registered":null},"requests":0,"requests_max":1,
                  "nbd_connections_max":1024,"nbd_negotiating_max":100,"admin_connections_max":64,
                  "lease_ms":1000}}"#,
    )
    .unwrap()
}
