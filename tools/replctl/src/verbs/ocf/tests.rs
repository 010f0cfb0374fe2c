use std::os::unix::net::{UnixListener, UnixStream};

use nix::sys::socket::{Backlog, listen};
use repl_cluster::admin::{Limits, Status};
use serde_json::json;

use super::call::COMES_UP_WITHIN;
use super::*;

/// Returns the arguments for a resource that has started and is not promoted.
pub(super) fn started_args(action: Action, timeout_ms: u64) -> OcfArgs {
    OcfArgs {
        action,
        timeout_ms,
        started: true,
        promoted: false,
        starting: false,
        socket: None,
    }
}

/// Returns a status with the given values in the fields that the agent reads.
pub(super) fn status(role: &str, quorum: bool, disk: &str, peer: &str, fenced: bool) -> Status {
    let value = json!({
        "resource": "pbx", "node": "a", "role": role, "membership": null, "fenced": fenced, "epoch": 3,
        "primary": null, "quorum": quorum, "suspended": "no", "health": "ok", "health_reason": "the disk is gone",
        "seq": {"admitted": 1, "durable": 1, "committed": 1, "applied": 1},
        "volumes": [{"name": "db", "size": 4096, "disk_state": disk, "nbd_clients": 0, "uri": ""}],
        "peers": [{"name": "b", "role": "Secondary", "connection": peer, "replication": "Off",
                   "disk_state": "UpToDate", "membership": null, "durable_seq": null, "applied_seq": null,
                   "behind_bytes": null, "sync_percent": null, "connection_reason": null}],
        "version": "0", "memory_locked": null, "last_progress_ms": null,
        "limits": Limits::default(),
    });
    serde_json::from_value(value).expect("a status")
}

#[test]
fn a_node_without_a_config_does_not_run_and_is_stopped() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("pbx.toml");
    let (code, reason) = configured(&file, None).expect_err("it is not there");
    assert_eq!(code, Code::NotInstalled);
    assert!(reason.contains("pbx.toml"));
    std::fs::write(&file, "nonsense = 1\n").expect("written");
    let (code, _) = configured(&file, None).expect_err("it is wrong");
    assert_eq!(code, Code::Arguments);
    let call = |action, started| {
        let args = OcfArgs {
            started,
            ..started_args(action, 1000)
        };
        run(&dir.path().join("none.toml"), None, &args)
    };
    assert_eq!(call(Action::Monitor, false), 7);
    assert_eq!(call(Action::Stop, true), 0);
    assert_eq!(call(Action::Notify, true), 0);
    assert_eq!(call(Action::Start, false), 5);
}

#[test]
fn a_mistake_in_the_config_does_not_keep_the_agent_from_looking() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("pbx.toml");
    std::fs::write(&file, "resorce = 1\n").expect("written");
    let call = |action, started, socket: Option<&str>| {
        let args = OcfArgs {
            started,
            socket: socket.map(|name| dir.path().join(name)),
            ..started_args(action, 1000)
        };
        run(&file, None, &args)
    };
    // Nothing listens on the socket, so the resource is not running, despite the broken config.
    assert_eq!(call(Action::Monitor, true, Some("admin.sock")), 7);
    assert_eq!(call(Action::Stop, true, Some("admin.sock")), 0);
    assert_eq!(call(Action::Monitor, true, None), 2);
    assert_eq!(call(Action::ValidateAll, true, Some("admin.sock")), 2);
    // The remembered socket is used only for a resource that was started.
    assert_eq!(call(Action::Start, false, Some("admin.sock")), 2);
}

/// Writes a config file, and returns its path and its `run_dir`.
fn config_in(dir: &Path) -> (PathBuf, PathBuf) {
    let (file, run_dir) = (dir.join("pbx.toml"), dir.join("new"));
    let text = format!(
        "resource = \"pbx\"\njournal = {{ size = \"16MiB\" }}\nvolume = [{{ name = \"db\", size = \"64MiB\" }}]\n\
         [[node]]\nname = \"a\"\naddress = \"127.0.0.1:7001\"\ndata_dir = \"{}\"\nrun_dir = \"{}\"\n",
        dir.display(),
        run_dir.display()
    );
    std::fs::write(&file, text).expect("written");
    (file, run_dir)
}

#[test]
fn a_run_dir_that_counts_from_the_next_start_on_ends_nothing() {
    let dir = tempfile::tempdir().expect("a directory");
    let (file, _) = config_in(dir.path());
    let monitor = || {
        let args = OcfArgs {
            starting: true,
            ..started_args(Action::Monitor, 1000)
        };
        run(&file, Some("a".to_owned()), &args)
    };
    std::os::unix::fs::symlink(dir.path(), dir.path().join("run_dir")).expect("a link");
    let repld = UnixListener::bind(dir.path().join("admin.sock")).expect("it listens");
    assert_eq!(monitor(), Code::Success as u8);
    drop(repld);
    assert_eq!(monitor(), Code::NotRunning as u8);
}

/// While `repld` reads its journal it accepts no connections, so the agent's calls fill its listen
/// queue.
#[test]
fn a_repld_whose_queue_is_full_keeps_no_action_waiting() {
    let dir = tempfile::tempdir().expect("a directory");
    let (config, run_dir) = config_in(dir.path());
    std::fs::create_dir(&run_dir).expect("a directory");
    let socket = run_dir.join("admin.sock");
    let repld = UnixListener::bind(&socket).expect("it listens");
    let none = Backlog::new(0).expect("a length");
    listen(&repld, none).expect("it listens");
    drop(UnixStream::connect(&socket).expect("the first finds room"));
    let actions = [Action::Start, Action::Monitor, Action::Notify, Action::Stop];
    for action in actions {
        let args = OcfArgs {
            starting: true,
            socket: Some(socket.clone()),
            ..started_args(action, 20_000)
        };
        let (tell, told) = std::sync::mpsc::channel();
        let config = config.clone();
        std::thread::spawn(move || tell.send(run(&config, Some("a".to_owned()), &args)));
        let code = told.recv_timeout(COMES_UP_WITHIN);
        assert_eq!(code, Ok(Code::Success as u8), "{action:?}");
    }
}
