//! A witness gets no data, regardless of the frames that it sends. The test impersonates a stopped
//! node.

use std::io::{Read, Write};
use std::net::TcpStream;

use integration::{BOUND, Scene, small};
use repl_cluster::admin::remote::greet;
use repl_cluster::config::Config;
use repl_cluster::tls::Stream;
use replicator::meta::config::Name;
use replicator::types::{BLOCK_BYTES, Epoch, Incarnation, RecordId, Seq, VolumeId};
use replicator::wire::frame::{
    CheckAsk, FRAME_BYTES_MAX, FRAME_HEADER_BYTES, Frame, FrameHeader, VerifyFrame, encode,
};
use replicator::wire::hello::{FEATURE_LEVEL, Hello, WIRE_VERSION};
use tools::cluster::Spec;

const WITNESS: usize = 0;
const SECONDARY: usize = 1;
const PRIMARY: usize = 2;

/// Marks the report that answers the last frame of a test.
const LAST_TOKEN: u64 = 0xe2d;

struct Connection(Stream<TcpStream>);

impl Connection {
    /// Connects to the Primary under a node's name, and reports a log without records.
    fn open(config: &Config, from: usize) -> Self {
        let (from, to) = (&config.nodes[from], &config.nodes[PRIMARY]);
        let name = |text: &str| Name::from(text).expect("a name");
        let hello = Hello {
            version: WIRE_VERSION,
            level: FEATURE_LEVEL,
            encrypts: false,
            digest: config.digest(),
            resource: name(&config.resource),
            from: name(&from.name),
            to: name(&to.name),
            nodes: config.node_list(),
            refusal: None,
        };
        let (stream, answer) = greet(config, from, to, &hello, BOUND).expect("it answers");
        assert_eq!(answer.refusal, None);
        let mut connection = Self(stream);
        let Some((Frame::Report(mut report), _)) = connection.receive() else {
            panic!("a report comes first");
        };
        (report.incarnation, report.config) = (Incarnation(7), None);
        (report.uuid, report.history) = Default::default();
        (report.tail, report.committed) = (RecordId::NONE, Seq(0));
        (report.promised, report.promised_to) = (Epoch(0), None);
        (report.fresh, report.primary, report.serving) = (true, false, false);
        report.you_acked = RecordId::NONE;
        report.epochs.clear();
        connection.send(&Frame::Report(report));
        connection
    }

    fn send(&mut self, frame: &Frame) {
        let mut bytes = vec![0; FRAME_BYTES_MAX];
        let length = encode(frame, 0, &mut bytes);
        // The Primary may have closed the connection, which `receive` shows.
        let _ = self.0.write_all(&bytes[..length]);
    }

    /// Returns the next frame and its number of data blocks, or `None` at the end of the
    /// connection.
    fn receive(&mut self) -> Option<(Frame, u32)> {
        let mut header = [0; FRAME_HEADER_BYTES];
        self.0.read_exact(&mut header).ok()?;
        let header = FrameHeader::decode(&header).expect("a header");
        let mut rest = vec![0; header.body_bytes + header.batch_blocks as usize * BLOCK_BYTES];
        self.0.read_exact(&mut rest).ok()?;
        let frame = header.decode_body(&rest[..header.body_bytes]);
        Some((frame.expect("a frame"), header.batch_blocks))
    }
}

#[test]
fn a_witness_that_asks_for_data_or_acts_as_primary_is_disconnected() {
    let mut scene = Scene::started(Spec {
        witnesses: vec!["pbx-a".into()],
        ..small()
    });
    scene.promote(PRIMARY);
    let mut client = scene.open(PRIMARY, "db");
    client.write_at(0, &[7; 4096], false).expect("written");
    scene.cluster.kill(WITNESS).expect("killed");
    let config = Config::load(scene.cluster.config()).expect("the config");
    let (token, volume) = (1, VolumeId(0));
    let fetch = Frame::Fetch {
        token,
        after: Seq(0),
    };
    let forbidden = [
        fetch.clone(),
        Frame::BlocksAsk {
            token,
            volume,
            block: 0,
            blocks: 1,
        },
        Frame::ChangedAsk {
            token,
            volume,
            group: 0,
            since: Seq(0),
        },
        Frame::ResyncAsk {
            token,
            staged: RecordId::NONE,
            committed: Seq(0),
        },
        Frame::Verify(VerifyFrame::Ask(CheckAsk {
            token,
            volume,
            page: 0,
            as_of: Seq(0),
            read: false,
            repair: false,
            sums: true,
        })),
        Frame::Heartbeat {
            epoch: Epoch(1000),
            number: 1,
            committed: Seq(0),
            tail: Seq(0),
            lease_ms: 1000,
            settled: RecordId::NONE,
        },
    ];
    for frame in forbidden {
        let mut witness = Connection::open(&config, WITNESS);
        witness.send(&frame);
        witness.send(&Frame::Ask { token: LAST_TOKEN });
        while let Some((answer, blocks)) = witness.receive() {
            let went_on = matches!(&answer, Frame::Report(report) if report.token == LAST_TOKEN);
            assert!(blocks == 0 && !went_on, "{frame:?} got {answer:?}");
        }
    }
    scene.await_logged(PRIMARY, "a witness may not ask for data");

    // The same request from a data node succeeds, so the role alone caused the rejection.
    scene.cluster.kill(SECONDARY).expect("killed");
    let mut secondary = Connection::open(&config, SECONDARY);
    secondary.send(&fetch);
    while secondary.receive().expect("the journal comes").1 == 0 {}
}
