//! Bad input on every socket: P9 (it never crashes the daemon) and P7 (other clients are
//! unaffected). A load runs meanwhile, and the oracle checks all of its bytes.

// NBD integers are big-endian, and these tests build malformed messages by hand.
#![allow(clippy::big_endian_bytes)]

use std::fmt::Debug;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use integration::{BOUND, Rng, Scene, roomy, small};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use repl_cluster::config::Config;
use replicator::meta::config::Name;
use replicator::types::{Epoch, Seq};
use replicator::wire::frame::{FRAME_BYTES_MAX, Frame, encode};
use replicator::wire::hello::{FEATURE_LEVEL, HELLO_BYTES, Hello, WIRE_VERSION};
use replicator::wire::numbers::NodeList;
use tools::cluster::exit;

/// A TCP or Unix connection.
trait Wire: Read + Write + Debug {
    fn set_timeouts(&self) -> std::io::Result<()>;
}

impl Wire for TcpStream {
    fn set_timeouts(&self) -> std::io::Result<()> {
        self.set_read_timeout(Some(BOUND))?;
        self.set_write_timeout(Some(BOUND))
    }
}

impl Wire for UnixStream {
    fn set_timeouts(&self) -> std::io::Result<()> {
        self.set_read_timeout(Some(BOUND))?;
        self.set_write_timeout(Some(BOUND))
    }
}

/// The addresses that a node listens on.
struct Listeners {
    peers: SocketAddr,
    admin: PathBuf,
    nbd: PathBuf,
}

impl Listeners {
    fn of(config: &Config, node: usize) -> Self {
        let node = &config.nodes[node];
        Self {
            peers: node.address,
            admin: node.admin_socket(),
            nbd: node.nbd_socket(),
        }
    }

    fn open(&self, which: u64) -> Box<dyn Wire> {
        let wire: Box<dyn Wire> = match which {
            0 => Box::new(TcpStream::connect(self.peers).expect("it listens")),
            1 => Box::new(UnixStream::connect(&self.admin).expect("it listens")),
            _ => Box::new(UnixStream::connect(&self.nbd).expect("it listens")),
        };
        wire.set_timeouts().expect("a timeout");
        wire
    }
}

fn hello(config: &Config, from: usize, to: usize) -> Hello {
    let name = |text: &str| Name::from(text).expect("short");
    Hello {
        version: WIRE_VERSION,
        level: FEATURE_LEVEL,
        encrypts: false,
        digest: config.digest(),
        resource: name(&config.resource),
        from: name(&config.nodes[from].name),
        to: name(&config.nodes[to].name),
        nodes: config.node_list(),
        refusal: None,
    }
}

/// Sends `bytes` and reads one reply. Errors are ignored, because the node may disconnect at any
/// time.
fn send_and_read(wire: &mut dyn Wire, bytes: &[u8]) {
    let _ = wire.write_all(bytes);
    let _ = wire.read(&mut [0; 4096]);
}

/// Encodes a frame whose header announces `batch_blocks` blocks of data, with a valid checksum.
fn frame(frame: &Frame, batch_blocks: u32) -> Vec<u8> {
    let mut bytes = vec![0; FRAME_BYTES_MAX];
    let length = encode(frame, batch_blocks, &mut bytes);
    bytes.truncate(length);
    bytes
}

/// Returns a client's NBD handshake: fixed newstyle, no zeroes, and GO for `export`.
fn go(export: &str) -> Vec<u8> {
    let mut bytes = 3u32.to_be_bytes().to_vec();
    bytes.extend(b"IHAVEOPT");
    bytes.extend(7u32.to_be_bytes());
    let name = export.len() as u32;
    bytes.extend((name + 6).to_be_bytes());
    bytes.extend(name.to_be_bytes());
    bytes.extend(export.as_bytes());
    bytes.extend([0, 0]);
    bytes
}

fn request(flags: u16, command: u16, offset: u64, length: u32) -> Vec<u8> {
    let mut bytes = 0x2560_9513u32.to_be_bytes().to_vec();
    bytes.extend(flags.to_be_bytes());
    bytes.extend(command.to_be_bytes());
    bytes.extend(7u64.to_be_bytes());
    bytes.extend(offset.to_be_bytes());
    bytes.extend(length.to_be_bytes());
    bytes
}

/// Returns malformed messages for a socket: 0 is the peer socket, 1 is admin and 2 is NBD.
fn malformed_messages(which: u64, rng: &mut Rng) -> Vec<Vec<u8>> {
    let mut all = vec![
        Vec::new(),
        rng.bytes(40),
        rng.bytes(5000),
        vec![0; 9000],
        vec![0xff; 600],
    ];
    match which {
        0 => all.push(b"GET / HTTP/1.1\r\nHost: pbx\r\n\r\n".repeat(30)),
        1 => all.extend([
            b"{}\n".to_vec(),
            b"{\"verb\":\"promote\",\"timeout_ms\":-1}\n".to_vec(),
            b"{\"verb\":\"promote\"".to_vec(),
            b"{\"verb\":\"connect\",\"peer\":\"\\u0000\\n\"}\n".to_vec(),
            [b"[".repeat(60_000), b"\n".to_vec()].concat(),
            b"x".repeat(200_000),
            [b"\"".to_vec(), vec![0xfe; 100], b"\"\n".to_vec()].concat(),
        ]),
        _ => {
            let option = |option: u32, length: u32| {
                let mut bytes = 3u32.to_be_bytes().to_vec();
                bytes.extend(b"IHAVEOPT");
                bytes.extend(option.to_be_bytes());
                bytes.extend(length.to_be_bytes());
                bytes
            };
            let then = |more: Vec<u8>| [go("db"), more].concat();
            all.extend([
                option(7, u32::MAX),
                option(3, 1 << 30),
                option(0xdead_beef, 12),
                [option(7, 20), vec![0xff; 20]].concat(),
                go("no such export"),
                go(&"x".repeat(5000)),
                then(Vec::new()),
                then(rng.bytes(300)),
                then(request(0, 1, 0, u32::MAX)),
                then(request(0, 1, u64::MAX, 4096)),
                then(request(0, 0, u64::MAX - 5, 10)),
                then(request(0, 4, 0, u32::MAX)),
                then(request(0xffff, 3, 0, 0)),
                then(request(0, 0x7777, 0, 0)),
                // A truncated write, and a truncated header.
                then([request(0, 1, 0, 65_536), vec![0; 30_000]].concat()),
                then(request(0, 1, 0, 512)[..13].to_vec()),
            ]);
        }
    }
    all
}

#[test]
fn garbage_on_every_socket_disturbs_nobody() {
    let mut scene = Scene::serving(roomy());
    let config = Config::load(scene.cluster.config()).expect("its config");
    let load = scene.start_load(0, scene.busy_streams());
    scene.await_writes(&load, 100);
    let mut rng = Rng::new(0x5eed_1234);
    let mut silent = Vec::new();
    for _ in 0..2 {
        for node in 0..3 {
            let listeners = Listeners::of(&config, node);
            for which in 0..3 {
                for malformed in malformed_messages(which, &mut rng) {
                    let mut wire = listeners.open(which);
                    // Half of the connections stay open, possibly in the middle of a message.
                    let _ = wire.write_all(&malformed);
                    if rng.below(2) == 0 {
                        drop(wire);
                    } else {
                        silent.push(wire);
                    }
                }
            }
        }
        scene.await_writes(&load, 100);
        silent.clear();
    }
    for node in 0..3 {
        let status = scene
            .cluster
            .ctl(node, &["status"], BOUND)
            .expect("replctl runs");
        assert_eq!(status.code, exit::DONE, "{}", status.message());
    }
    scene.stop_load(load);
    for node in [1, 2] {
        scene.await_caught_up(node, 0);
    }
    scene.verify(0);
    scene.stop_and_compare(0);
}

#[test]
fn an_impostor_does_no_harm_and_the_real_node_reconnects() {
    let mut scene = Scene::serving(roomy());
    let config = Config::load(scene.cluster.config()).expect("its config");
    let load = scene.start_load(0, scene.busy_streams());
    scene.await_writes(&load, 100);
    let mut rng = Rng::new(0xbad_cafe);
    // Connect to a Secondary under the Primary's name, with the right config. The impostor takes
    // over the connection, but its frames must do no harm.
    let ask = frame(&Frame::Ask { token: 1 }, 0);
    let ack = frame(
        &Frame::Ack {
            epoch: Epoch(1),
            seq: Seq(1 << 60),
        },
        0,
    );
    let append = Frame::Append {
        epoch: Epoch(1 << 40),
        committed: Seq(1 << 60),
    };
    let mut long = frame(&Frame::Ping, 0);
    long[6..8].copy_from_slice(&u16::MAX.to_le_bytes());
    let forged_frames = [
        rng.bytes(3000),
        vec![0; 100],
        ask,
        ack,
        [frame(&append, 384), rng.bytes(4000)].concat(),
        frame(&append, 384),
        long,
    ];
    for forged in forged_frames {
        let mut wire = TcpStream::connect(config.nodes[1].address).expect("it listens");
        wire.set_timeouts().expect("a timeout");
        let mut answer = [0; HELLO_BYTES];
        wire.write_all(&hello(&config, 0, 1).encode())
            .expect("said");
        wire.read_exact(&mut answer).expect("answered");
        assert_eq!(Hello::decode(&answer).expect("a hello").refusal, None);
        let _ = wire.write_all(&forged);
        scene.await_writes(&load, 30);
    }
    // A mismatched hello is rejected with the reason.
    let name = |text: &str| Name::from(text).expect("short");
    let own = hello(&config, 0, 1);
    let mut version = own.encode();
    version[8] = 9;
    let crc = crc32(&version[..HELLO_BYTES - 4]);
    version[HELLO_BYTES - 4..].copy_from_slice(&crc.to_le_bytes());
    for (message, reason) in [
        (version, "protocol version 9"),
        (
            Hello {
                resource: name("other"),
                ..own
            }
            .encode(),
            "resource \"other\"",
        ),
        (
            Hello {
                from: name("pbx-x"),
                ..own
            }
            .encode(),
            "no other node \"pbx-x\"",
        ),
        (
            Hello {
                from: name("pbx-b"),
                ..own
            }
            .encode(),
            "no other node \"pbx-b\"",
        ),
        (
            Hello {
                from: name("pbx-c"),
                ..own
            }
            .encode(),
            "not the reverse",
        ),
        (
            Hello {
                to: name("pbx-c"),
                ..own
            }
            .encode(),
            "tried to reach node \"pbx-c\"",
        ),
        (
            Hello {
                digest: [1; 16],
                nodes: NodeList::default(),
                ..own
            }
            .encode(),
            "different nodes, roles or addresses",
        ),
    ] {
        let mut wire = TcpStream::connect(config.nodes[1].address).expect("it listens");
        wire.set_timeouts().expect("a timeout");
        wire.write_all(&message).expect("said");
        let mut answer = [0; HELLO_BYTES];
        wire.read_exact(&mut answer).expect("answered");
        let refusal = Hello::decode(&answer).expect("a hello").refusal;
        let refusal = refusal.expect("it does not fit").to_string();
        assert!(refusal.contains(reason), "{refusal}");
    }
    scene.await_writes(&load, 100);
    scene.stop_load(load);
    scene.await_caught_up(1, 0);
    scene.verify(0);
    scene.stop_and_compare(0);
}

fn crc32(bytes: &[u8]) -> u32 {
    let mut crc = u32::MAX;
    for byte in bytes {
        crc ^= u32::from(*byte);
        for _ in 0..8 {
            crc = crc >> 1 ^ (0xedb8_8320 & 0u32.wrapping_sub(crc & 1));
        }
    }
    !crc
}

#[test]
fn unknown_peers_that_alternate_are_logged_once_each() {
    let mut scene = Scene::configured(small());
    scene.cluster.create(0).expect("created");
    scene.cluster.start(0).expect("it starts");
    let config = Config::load(scene.cluster.config()).expect("its config");
    let call = |from: &str| {
        let mut wire = TcpStream::connect(config.nodes[0].address).expect("it listens");
        wire.set_timeouts().expect("a timeout");
        let stranger = Hello {
            from: Name::from(from).expect("short"),
            ..hello(&config, 1, 0)
        };
        wire.write_all(&stranger.encode()).expect("said");
        wire.read_exact(&mut [0; HELLO_BYTES]).expect("answered");
    };
    for _ in 0..3 {
        call("pbx-x");
        call("pbx-y");
    }
    call("pbx-z");
    let refusal = |from: &str| format!("has no other node \"{from}\"");
    scene.await_logged(0, &refusal("pbx-z"));
    let log = scene.cluster.log(0);
    for from in ["pbx-x", "pbx-y"] {
        assert_eq!(log.matches(&refusal(from)).count(), 1, "{log}");
    }
}

#[test]
fn thousands_of_idle_connections_block_no_client_or_peer() {
    // Each connection needs one descriptor in this process and one in the daemon.
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).expect("limits");
    let files = hard.min(4000);
    setrlimit(Resource::RLIMIT_NOFILE, files, hard).expect("below the hard limit");
    let each = (files - 500) / 3;
    let mut scene = Scene::serving(roomy());
    let config = Config::load(scene.cluster.config()).expect("its config");
    let load = scene.start_load(0, scene.busy_streams());
    scene.await_writes(&load, 100);
    let primary = Listeners::of(&config, 0);
    let secondary = Listeners::of(&config, 1);
    let mut silent = Vec::new();
    for _ in 0..each {
        // The Primary connects to the Secondary, so idle connections could block it only there.
        silent.push(secondary.open(0));
        silent.push(primary.open(1));
        silent.push(primary.open(2));
    }
    // New operators, clients and peers can still connect, and existing clients continue.
    let status = scene
        .cluster
        .ctl(0, &["status"], BOUND)
        .expect("replctl runs");
    assert_eq!(status.code, exit::DONE, "{}", status.message());
    assert!(status.took < Duration::from_secs(20), "{:?}", status.took);
    let mut client = scene.open(0, "recordings");
    client.read_at(0, &mut [0; 512]).expect("served");
    client.disconnect().expect("goodbye");
    scene
        .cluster
        .expect_done(0, &["disconnect", "pbx-b"])
        .expect("disconnected");
    scene
        .cluster
        .expect_done(0, &["connect", "pbx-b"])
        .expect("connected");
    scene.await_caught_up(1, 0);
    scene.await_writes(&load, 200);
    for mut wire in silent.into_iter().step_by(97) {
        send_and_read(wire.as_mut(), b"too late\n");
    }
    scene.stop_load(load);
    scene.verify(0);
    scene.stop_and_compare(0);
}
