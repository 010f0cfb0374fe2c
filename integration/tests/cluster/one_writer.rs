//! A volume has one writer, whatever the client (W4, W5). This process is one client on the Unix
//! socket, and a further one with each certificate. `real/clients/one-writer.sh` has other programs.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};

use integration::{BOUND, Scene, small};
use repl_cluster::admin::ExitCode;
use repl_cluster::admin::lease::{Lease, LeaseError};
use repl_cluster::config::Config;
use repl_cluster::nbd_client::claim::{self, Opened};
use repl_cluster::nbd_client::{Client, ClientError, ClientRequest, Pipeline};
use repl_cluster::tls;
use repl_cluster::tls::identity::Identity;
use repl_nbd::protocol::TransmissionFlags;
use repl_nbd::{NbdError, SIMPLE_REPLY_BYTES};
use tools::cluster::Port;

use crate::write_leases::{await_owner, await_report, block, connect, node, take, write_of};

const BLOCK: usize = 4096;
const EPERM: u8 = 1;

type Remote = Opened<tls::Stream<TcpStream>>;

fn edit_config(scene: &Scene, from: &str, to: &str) {
    let file = scene.cluster.config();
    let text = std::fs::read_to_string(file).expect("readable");
    assert!(text.contains(from), "{text}");
    std::fs::write(file, text.replacen(from, to, 1)).expect("written");
}

/// Returns a cluster whose Primary also serves NBD with TLS.
fn serving_tcp() -> (Scene, Port) {
    let mut scene = Scene::configured(small());
    let (port, name) = (Port::reserve().expect("a port"), "name = \"pbx-a\"");
    let listen = format!("{name}\nnbd_listen = \"127.0.0.1:{}\"", port.number());
    edit_config(&scene, name, &listen);
    // A certificate from the secret would be another one in each second.
    let printed = scene.cluster.expect_done(0, &["certs", "nodes"]);
    let printed = printed.expect("certificates").stdout;
    let table = printed.lines().skip_while(|line| line.trim() != "[tls]");
    let table = Vec::from_iter(table.take(4)).join("\n");
    edit_config(&scene, "[[node]]", &format!("{table}\n[[node]]"));
    scene.cluster.create_and_start().expect("started");
    scene.promote(0);
    (scene, port)
}

/// Returns the certificate of one node, which the cluster trusts in a client too.
fn certificate(scene: &Scene, of: usize) -> Identity {
    let config = Config::load(scene.cluster.config()).expect("a config");
    let identity = Identity::load(&config, &node(scene, of)).expect("loaded");
    identity.expect("TLS is on")
}

fn remote(scene: &Scene, identity: &Identity) -> Remote {
    let opened = claim::open_remote(&node(scene, 0), Some(identity), "db", BOUND);
    let opened = opened.expect("served");
    let socket = opened.stream.socket();
    socket.set_read_timeout(Some(BOUND)).expect("set");
    opened
}

fn encoded(request: &ClientRequest<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    Pipeline::new().submit(request, &mut bytes).expect("valid");
    bytes
}

/// Returns the error code of the next reply, or `None` if the connection is closed.
fn reply(stream: &mut impl Read) -> Option<u8> {
    let mut reply = [0; SIMPLE_REPLY_BYTES];
    match stream.read_exact(&mut reply) {
        Ok(()) => Some(reply[7]),
        Err(error) => {
            assert_ne!(error.kind(), std::io::ErrorKind::WouldBlock);
            None
        }
    }
}

/// Writes the first block, and returns the reply's error code.
fn write(remote: &mut Remote, byte: u8) -> Option<u8> {
    let bytes = encoded(&write_of(0, &[byte; BLOCK]));
    remote.stream.write_all(&bytes).ok()?;
    reply(&mut remote.stream)
}

fn is_read_only(flags: TransmissionFlags) -> bool {
    flags.contains(TransmissionFlags::READ_ONLY)
}

#[track_caller]
fn assert_refused(result: Result<(), ClientError>) {
    assert!(
        matches!(result, Err(ClientError::Io(NbdError::Perm))),
        "{result:?}"
    );
}

fn attach(scene: &mut Scene, take_over: bool) -> (Lease, Client) {
    let lease = take(scene, 0, take_over).expect("granted");
    let owner = connect(scene, 0, &lease);
    await_owner(scene, 0, true);
    (lease, owner)
}

#[test]
fn plain_clients_are_read_only_beside_the_owner_of_the_lease_unless_the_config_allows_them() {
    let mut scene = Scene::serving(small());
    let mut earlier = [(); 3].map(|()| scene.open(0, "db"));
    let (_, mut owner) = attach(&mut scene, false);
    owner.write_at(0, &[1; BLOCK], true).expect("written");
    let [writing, trimming, zeroing] = &mut earlier;
    assert_refused(writing.write_at(0, &vec![2; 1 << 20], true));
    assert_refused(trimming.trim(0, 4096, true));
    assert_refused(zeroing.write_zeroes(0, 4096, true, false));
    let mut later = scene.open(0, "db");
    assert!(is_read_only(later.flags()));
    for client in earlier.iter_mut().chain([&mut later]) {
        assert_eq!(block(client, 0), [1; BLOCK]);
    }
    let mut other_volume = scene.open(0, "recordings");
    other_volume
        .write_at(0, &[2; BLOCK], true)
        .expect("written");

    let why = "the device with the write lease on pbx-a is the writer";
    scene.await_logged(0, &format!("{why} of volume db, so "));
    scene.await_logged(0, "refused a write to volume db");
    for verb in [&["status"][..], &["status", "--verbose"]] {
        let status = scene.cluster.expect_done(0, verb).expect("a status").stdout;
        assert!(status.contains(&format!("  db: {why}, so ")), "{status}");
    }

    let name = "name = \"db\"";
    edit_config(&scene, name, &format!("{name}\nmulti_writer = true"));
    scene.cluster.expect_done(0, &["adjust"]).expect("adjusted");
    let second = scene.open(0, "db").write_at(0, &[3; BLOCK], true);
    second.expect("written");
    assert_eq!(block(&mut owner, 0), [3; BLOCK]);
}

#[test]
fn the_first_client_that_writes_is_the_writer_until_its_connections_are_closed() {
    let (mut scene, _port) = serving_tcp();
    let (one, other) = (certificate(&scene, 1), certificate(&scene, 2));
    let (mut reader, mut early) = (scene.open(0, "db"), remote(&scene, &other));
    assert_eq!(block(&mut reader, 0), [0; BLOCK]);
    let mut first = remote(&scene, &one);
    assert_eq!(write(&mut first, 1), Some(0));
    let mut second = remote(&scene, &one);
    assert_eq!([write(&mut second, 2), write(&mut first, 3)], [Some(0); 2]);
    let report = await_report(&mut scene, 0, "a writer", |r| !r.writers.is_empty());
    let writer = &report.writers[0].writer;
    assert!(
        writer.starts_with("the client at 127.0.0.1 with the certificate "),
        "{writer}"
    );

    assert_eq!(write(&mut early, 4), Some(EPERM));
    assert!(is_read_only(remote(&scene, &other).details.flags));
    drop(first);
    assert_refused(reader.write_at(0, &[5; BLOCK], true));
    assert_eq!(block(&mut reader, 0), [3; BLOCK]);

    // A reader of the former writer keeps nobody out, and the next writer need not wait.
    let _idle = remote(&scene, &one);
    drop(second);
    for byte in 10..20 {
        let next = scene.open(0, "db").write_at(0, &[byte; BLOCK], true);
        next.expect("written");
        assert_eq!(write(&mut remote(&scene, &other), byte), Some(0));
    }
    assert_eq!(write(&mut early, 6), Some(EPERM), "a refusal lasts");
}

#[test]
fn the_held_writes_of_a_connection_that_its_client_has_given_up_never_land() {
    let (mut scene, _port) = serving_tcp();
    let one = certificate(&scene, 1);
    let mut old = remote(&scene, &one);
    assert_eq!(write(&mut old, 1), Some(0));
    scene.cluster.expect_done(0, &["suspend-io"]).expect("held");
    for sector in 0..160 {
        let bytes = encoded(&write_of(sector * 512, &[2; 512]));
        old.stream.write_all(&bytes).expect("sent");
    }
    await_report(&mut scene, 0, "old writes", |r| {
        r.limits.requests >= Some(100)
    });
    old.stream
        .socket()
        .shutdown(Shutdown::Write)
        .expect("closed");
    // The end of the connection follows its unsent data. Until it arrives, the client has two connections.
    let own = old.stream.socket().local_addr().expect("an address");
    let ended = (scene.cluster).wait("the server has the end of the connection", BOUND, |_| {
        let table = std::fs::read_to_string("/proc/net/tcp").expect("the table");
        let is_acknowledged = |line: &str| {
            let fields = Vec::from_iter(line.split_whitespace());
            fields[1].ends_with(&format!(":{:04X}", own.port())) && fields[3] == "05"
        };
        let found = table.lines().any(is_acknowledged);
        Ok(found.then_some(()).ok_or("no FIN-WAIT-2".to_owned()))
    });
    ended.expect("acknowledged");
    let mut new = remote(&scene, &one);
    let bytes = encoded(&write_of(0, &[3; BLOCK]));
    new.stream.write_all(&bytes).expect("sent");
    assert_eq!(reply(&mut old.stream), None);
    let resumed = scene.cluster.ctl(0, &["resume-io"], BOUND);
    resumed.expect("replctl runs");
    assert_eq!(reply(&mut new.stream), Some(0));
    let mut reader = scene.open(0, "db");
    assert_eq!(block(&mut reader, 0), [3; BLOCK]);
    for number in 1..20 {
        assert_eq!(block(&mut reader, number), [0; BLOCK], "block {number}");
    }
}

#[test]
fn only_a_take_over_ends_a_plain_writer_which_cannot_win_the_volume_back() {
    let mut scene = Scene::serving(small());
    let (mut plain, mut idle) = (scene.open(0, "db"), scene.open(0, "db"));
    plain.write_at(0, &[1; BLOCK], true).expect("written");
    await_report(&mut scene, 0, "a writer", |r| !r.writers.is_empty());
    let Err(LeaseError::Refused(refusal)) = take(&scene, 0, false) else {
        panic!("the lease was granted beside a writer");
    };
    let names = format!("(pid {}) is the writer of db", std::process::id());
    assert!(
        refusal.code == ExitCode::InUse && refusal.message.contains(&names),
        "{refusal}"
    );

    let lease = take(&scene, 0, true).expect("taken over");
    // The old writer reconnects before the owner, and repeats its write.
    let mut again = scene.open(0, "db");
    again.submit(&write_of(0, &[2; BLOCK])).expect("sent");
    assert!(plain.write_at(0, &[2; BLOCK], true).is_err());
    assert_refused(idle.write_at(0, &[2; BLOCK], true));
    let mut owner = connect(&mut scene, 0, &lease);
    assert_eq!(
        again.wait().expect("answered").result.err(),
        Some(NbdError::Perm)
    );
    assert_eq!(block(&mut owner, 0), [1; BLOCK]);
}
