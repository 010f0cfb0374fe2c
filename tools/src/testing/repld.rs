//! A mock `repld` on the admin socket of a [`Site`], and parts for its reports.

use std::ffi::OsString;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::{Arc, Mutex};

use nbd_server::admin::{
    AdminError, DiskState, ExitCode, Report, Role, Status, VerifyCounts, VerifyResult,
    WriteLeaseStatus, to_line,
};
use nbd_server::config::NodeRole;
use nbd_server::internal::admin::{Request, Response};

use super::Site;
use crate::volume::create::{Contents, create};

/// Reports the example status of pbx-a, and records all other requests.
pub(crate) struct MockRepld(Arc<Mutex<State>>);

struct State {
    report: Report,
    commands: Vec<Request>,
    refuses: bool,
}

impl MockRepld {
    pub(crate) fn change(&self, change: impl FnOnce(&mut Report)) {
        change(&mut self.0.lock().unwrap().report);
    }

    pub(crate) fn refuse_commands(&self) {
        self.0.lock().unwrap().refuses = true;
    }

    /// Returns the commands that have arrived since the last call.
    pub(crate) fn take_commands(&self) -> Vec<Request> {
        std::mem::take(&mut self.0.lock().unwrap().commands)
    }
}

impl State {
    fn answer(&mut self, request: Request) -> Response {
        match request {
            Request::Status => return Response::Status(Box::new(self.report.clone())),
            _ if self.refuses => {}
            Request::Promote { .. } => self.report.status.role = Role::Primary,
            Request::Demote { .. } => self.report.status.role = Role::Secondary,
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
    pub(crate) fn mock_repld(&self) -> MockRepld {
        let listener = UnixListener::bind(self.node().admin_socket()).unwrap();
        let state = Arc::new(Mutex::new(State {
            report: crate::ui::status::example().into(),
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
    pub(crate) fn format(&self) {
        create(&self.config, self.node(), false, Contents::Zeroed).unwrap();
    }

    /// Writes the config file of a site without a witness, and returns its path.
    pub(crate) fn save_config(&self) -> &Path {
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
    pub(crate) fn command_line(&self, line: &str) -> Vec<OsString> {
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
pub(crate) fn add_volume(status: &mut Status, state: DiskState) {
    let mut volume = status.volumes[0].clone();
    (volume.name, volume.disk_state) = ("rec".into(), state);
    status.volumes.push(volume);
}

/// Returns a finished verification that is not clean.
pub(crate) fn verified(left_blocks: u64) -> VerifyResult {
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
    }
}

/// Returns write lease 2 of the volume `db`.
pub(crate) fn write_lease(owner: Option<&str>, connected: Option<bool>) -> WriteLeaseStatus {
    let lease =
        serde_json::json!({ "volume": "db", "number": 2, "owner": owner, "connected": connected });
    serde_json::from_value(lease).unwrap()
}
