//! A bench for the unit tests of one part. It has no listening socket and no other part, and the
//! test plays the data thread.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use replicator::meta::volumes::VolumeRecord;
use tempfile::TempDir;

use super::common::Context;
use super::runtime::Runtime;
use crate::admin::AdminError;
use crate::channel::{self, Command, DataEnd, Snapshot, ToData};
use crate::config::Config;
use crate::host::clock::now as boottime;
use crate::tls::identity::Identity;
use crate::tls::secret::Secret;

pub(super) const WAIT: Duration = Duration::from_secs(30);

/// The surroundings of node `a`, which has the volume `db`.
pub(super) struct Bench {
    pub(super) cx: Rc<Context>,
    pub(super) data: DataEnd,
    dir: TempDir,
}

fn config(dir: &TempDir, nodes: usize) -> Config {
    let mut text = "resource = \"pbx\"\njournal = { size = \"16MiB\" }\n\
        volume = [{ name = \"db\", size = \"64MiB\" }]\n"
        .to_owned();
    for (name, port) in ["a", "b", "c"].into_iter().zip(7001..).take(nodes) {
        let dir = dir.path().join(name);
        std::fs::create_dir(&dir).unwrap();
        text += &format!(
            "[[node]]\nname = {name:?}\naddress = \"127.0.0.1:{port}\"\n\
             data_dir = {dir:?}\nrun_dir = {dir:?}\n"
        );
    }
    Config::parse(&dir.path().join("pbx.toml"), &text).unwrap()
}

impl Bench {
    /// Sets up a resource with up to three nodes. The data thread has published its first snapshot.
    pub(super) fn new(nodes: usize) -> Self {
        let dir = TempDir::new().unwrap();
        let (end, data) = channel::connect().unwrap();
        let cx = Rc::new(Context::new(config(&dir, nodes).into(), 0, end.data, None));
        let bench = Self { cx, data, dir };
        let volume = VolumeRecord {
            name: "db".try_into().unwrap(),
            bytes: 64 << 20,
        };
        bench.publish(|snapshot| snapshot.volumes = Arc::new([volume].into_iter().collect()));
        bench
    }

    /// Returns the identity that this node has with a new secret.
    pub(super) fn identity(&self) -> Identity {
        let (config, secret) = (self.cx.config(), Secret::generate().unwrap());
        std::fs::write(self.dir.path().join("pbx.secret"), secret.text()).unwrap();
        Identity::load(&config, &config.nodes[0]).unwrap().unwrap()
    }

    pub(super) fn publish(&self, change: impl FnOnce(&mut Snapshot)) {
        let mut snapshot = self.data.snapshot.lock().unwrap();
        snapshot.at = boottime();
        change(&mut snapshot);
        self.cx.changes.announce();
    }

    /// Runs `work`, while every command succeeds.
    pub(super) fn run<T>(&self, work: impl Future<Output = T>) -> T {
        self.run_with(|_| Ok(()), work)
    }

    /// Runs `work`, while `core` answers the commands. Other messages are discarded whenever `work`
    /// waits.
    pub(super) fn run_with<T>(
        &self,
        mut core: impl FnMut(Command) -> Result<(), AdminError>,
        work: impl Future<Output = T>,
    ) -> T {
        let answer_commands = async {
            loop {
                for message in self.data.receiver.try_iter() {
                    if let ToData::Command { command, answer } = message {
                        let _ = answer.send(core(command));
                    }
                }
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        Runtime::new().unwrap().block_on(async {
            tokio::select! {
                biased;
                result = work => result,
                _ = tokio::time::timeout(WAIT, answer_commands) => panic!("the work does not end"),
            }
        })
    }
}
