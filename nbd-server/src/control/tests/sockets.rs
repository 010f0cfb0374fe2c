//! Socket files that are deleted while the daemon runs.

use std::fs;

use repl_cluster::admin::client::{ClientError, status_of};

use super::*;

/// A node whose sockets are in `run/sockets`, with a metrics socket in `metrics`.
fn start(dir: &TempDir) -> Daemon {
    let root = dir.path().display();
    fs::create_dir(dir.path().join("a")).unwrap();
    let text = config_text(dir, 1).replace(
        &format!("run_dir = \"{root}/%n\""),
        &format!("run_dir = \"{root}/run/sockets\""),
    );
    let text = format!("{text}[metrics]\nlisten = \"{root}/metrics/sock\"\n");
    let config = Config::parse(Path::new("pbx.toml"), &text).unwrap();
    Daemon::start(&Arc::new(config), 0)
}

fn until(what: &str, condition: impl Fn() -> bool) {
    let began = Instant::now();
    while !condition() {
        assert!(began.elapsed() < WAIT, "{what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn deleted_sockets_come_back_with_their_modes() {
    let dir = TempDir::new().unwrap();
    let daemon = start(&dir);
    let (node, metrics) = (&daemon.config.nodes[0], dir.path().join("metrics/sock"));
    for name in ["run", "metrics"] {
        fs::remove_dir_all(dir.path().join(name)).unwrap();
    }
    let mode = |path: &Path| fs::metadata(path).map_or(0, |m| m.permissions().mode() & 0o777);
    for (path, wanted) in [
        (node.admin_socket(), 0o600),
        (node.nbd_socket(), 0o600),
        (metrics, 0o666),
    ] {
        let is_back = || repl_cluster::host::unix::listens(&path) && mode(&path) == wanted;
        until("the socket is back", is_back);
    }
    assert_eq!(mode(&node.run_dir), 0o700);
    assert_eq!(status_of(node).unwrap().findings, []);
    let mut client = UnixStream::connect(node.nbd_socket()).unwrap();
    client.read_exact(&mut [0; 18]).unwrap();
}

#[test]
fn the_daemon_stays_reachable_if_run_dir_cannot_be_created() {
    let dir = TempDir::new().unwrap();
    let daemon = start(&dir);
    let node = &daemon.config.nodes[0];
    // A dangling link fails like a read-only /run, also for root.
    let run = dir.path().join("run");
    until("run is replaced", || {
        let _ = fs::remove_dir_all(&run);
        std::os::unix::fs::symlink("/nonexistent/run", &run).is_ok()
    });
    let is_reported = |wanted| {
        status_of(node).is_ok_and(|r| r.has(repl_cluster::admin::Code::SocketLost) == wanted)
    };
    until("the fault is reported", || is_reported(true));
    fs::remove_file(&run).unwrap();
    until("the fault is over", || is_reported(false));
    assert!(repl_cluster::host::unix::listens(&node.admin_socket()));
}

#[test]
fn a_listener_without_its_file_is_not_taken_for_a_stopped_daemon() {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("admin sock");
    let listener = std::os::unix::net::UnixListener::bind(&path).unwrap();
    fs::remove_file(&path).unwrap();
    let error = Client::connect(&path).unwrap_err();
    assert!(matches!(error, ClientError::SocketGone(_)), "{error}");
    drop(listener);
    let error = Client::connect(&path).unwrap_err();
    assert!(matches!(error, ClientError::Absent { .. }), "{error}");
}
