//! Runs both threads through their released entry points, which `repld` no longer uses.

use std::io::Read;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use nbd_server::admin::client::Client;
use nbd_server::admin::{ExitCode, Request, Response};
use nbd_server::config::Config;
use nbd_server::control::{Listeners, serve};
use nbd_server::handle::{self, Stream, ToData};
use nbd_server::nbd::Terms;
use nbd_server::reactor::record::Recorder;
use nbd_server::reactor::{ReactorParams, start_with};
use replicator::io::AdminCommand;
use replicator::types::{BLOCK_BYTES, VolumeId};

use crate::support::{Behaviour, FakeCore, JOURNAL_BYTES, VOLUME_BYTES, places, write_file};

#[test]
fn connections_commands_and_snapshots_pass_through_the_released_channel() {
    let dir = tempfile::tempdir().unwrap();
    write_file(&dir, "journal", JOURNAL_BYTES, &[0; BLOCK_BYTES]);
    write_file(&dir, "meta", 1 << 20, &[0; BLOCK_BYTES]);
    let (control_end, data_end) = handle::connect().unwrap();
    let params = ReactorParams {
        journal: Some(dir.path().join("journal")),
        meta: dir.path().join("meta"),
        places: places(&dir),
        memory_bytes: 64 << 20,
        requests_max: 256,
        disk_timeout_ms: 60_000,
        control: data_end.control,
        recorder: Recorder::default(),
    };
    let behaviour = Behaviour {
        requests_max: 256,
        ..Behaviour::default()
    };
    let queues = (data_end.commands, data_end.calls);
    let data_thread = start_with(params, queues, None, move |ground| {
        Ok(FakeCore::new(ground.pool, behaviour))
    });
    let text = format!(
        "resource = \"test\"\nvolume = [{{ name = \"volume\", size = {VOLUME_BYTES} }}]\n\
         [journal]\nsize = {JOURNAL_BYTES}\n[[node]]\nname = \"a\"\n\
         address = \"127.0.0.1:7001\"\ndata_dir = {0:?}\nrun_dir = {0:?}\n",
        dir.path()
    );
    let mut config = Config::parse(Path::new("test.toml"), &text).unwrap();
    config.nodes[0].address.set_port(0);
    let (listeners, socket) = (
        Listeners::bind(&config.nodes[0]).unwrap(),
        config.nodes[0].admin_socket(),
    );
    let (data, commands) = (control_end.data.clone(), control_end.commands.clone());
    let control_thread =
        std::thread::spawn(move || serve(config.into(), 0, None, listeners, control_end, || ()));

    let (mut client, theirs) = UnixStream::pair().unwrap();
    client
        .set_read_timeout(Some(Duration::from_secs(30)))
        .unwrap();
    assert!(data.send(ToData::Client {
        stream: Stream::Unix(theirs),
        tls: None,
        volume: VolumeId(0),
        terms: Terms::default(),
        leftover: Vec::new()
    }));
    let refused = commands.demote(false).blocking_recv().unwrap();
    assert_eq!(refused.unwrap_err().code, ExitCode::InUse);
    assert_eq!(data.snapshot().nbd_clients[0], 1);

    let mut admin = Client::connect(&socket).unwrap();
    let demoted = admin.call(&Request::Demote { force: true }).unwrap();
    assert_eq!(demoted, Response::Done { notice: None });
    let Response::Status(status) = admin.call(&Request::Status).unwrap() else {
        panic!("no status");
    };
    assert_eq!(status.volumes[0].nbd_clients, Some(0));
    assert!(admin.report(*status).started_ms.is_some());
    assert_eq!(client.read(&mut [0]).unwrap(), 0);

    commands
        .send(AdminCommand::Drain)
        .blocking_recv()
        .unwrap()
        .unwrap();
    data_thread.unwrap().join().unwrap().unwrap();
    control_thread.join().unwrap().unwrap();
}
