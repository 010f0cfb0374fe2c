//! Tests that SIGTERM stops the control thread cleanly. This test has its own process, because the
//! signal would also reach the daemons of other tests.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use data_path::channel::{self, ToControl, ToData};
use nbd_server::control::serve;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use repl_cluster::config::Config;
use repl_cluster::node::listen::Listeners;

#[test]
fn sigterm_stops_the_data_thread_and_removes_the_sockets() {
    let dir = tempfile::TempDir::new().unwrap();
    let text = format!(
        "resource = \"pbx\"\njournal = {{ size = \"16MiB\" }}\nvolume = [{{ name = \"db\", size = 4096 }}]\n\
         [[node]]\nname = \"a\"\naddress = \"127.0.0.1:17789\"\ndata_dir = \"{0}\"\nrun_dir = \"{0}\"\n",
        dir.path().display()
    );
    let config = Arc::new(Config::parse(Path::new("pbx.toml"), &text).unwrap());
    let listeners = Listeners::bind(&config.nodes[0]).unwrap();
    let (control_end, data_end) = channel::connect().unwrap();
    let (ready, is_ready) = std::sync::mpsc::channel();
    let shared = Arc::clone(&config);
    let control = std::thread::spawn(move || {
        serve(None, shared, 0, None, listeners, control_end, move || {
            let _ = ready.send(());
        })
    });
    is_ready.recv_timeout(Duration::from_secs(30)).unwrap();
    kill(Pid::this(), Signal::SIGTERM).unwrap();
    let next = || data_end.receiver.recv_timeout(Duration::from_secs(30)).ok();
    let command = std::iter::from_fn(next).find_map(|message| match message {
        ToData::Command { command, .. } => Some(command),
        _ => None,
    });
    assert!(
        matches!(command, Some(replicator::io::AdminCommand::ShutDown)),
        "{command:?}"
    );
    let ended = ToControl::Ended { failed: None };
    data_end.sender.send(ended).unwrap();
    control.join().unwrap().unwrap();
    assert!(!config.nodes[0].admin_socket().exists());
    assert!(!config.nodes[0].nbd_socket().exists());
}
