//! A greedy or idle client must not delay other clients.

use std::time::{Duration, Instant};

use super::*;

/// The server's handshake timeout, plus a margin for a busy machine.
const HANDSHAKE_BOUND: Duration = Duration::from_secs(40);

#[test]
fn a_trickle_of_bytes_does_not_keep_a_handshake_alive() {
    let served = Served::new();
    let mut raw = Raw::new(&served.socket);
    let begun = Instant::now();
    // Announce a long option, and then send its data one byte at a time.
    raw.send(&[&b"IHAVEOPT"[..], &big_endian(99, 4), &big_endian(60_000, 4)].concat());
    while std::io::Write::write_all(&mut raw.0, b"x").is_ok() {
        assert!(begun.elapsed() < HANDSHAKE_BOUND, "it is still there");
        std::thread::sleep(Duration::from_millis(100));
    }
    served.stop_and_compare();
}

#[test]
fn a_client_that_zeroes_a_whole_volume_delays_no_other_request() {
    const BYTES: u64 = 64 << 30;
    let spec = tools::cluster::Spec {
        volumes: vec![("db".into(), DB_BYTES), ("recordings".into(), BYTES)],
        ..small()
    };
    let served = Served::of(Scene::serving(spec));
    let mut zeroing = Raw::open_extended(&served.socket, b"recordings");
    zeroing.call_extended((WRITE, PAYLOAD_LEN), (BYTES - 5, 5), b"a end");
    let mut honest = served.open(false);
    assert_eq!(honest.write(0, 0, &[1; 4096]).error, 0);
    zeroing.send_extended((ZEROES, 0), 1, (0, BYTES));
    // During the zeroing, the server must answer this client's other requests and other clients.
    zeroing.send_extended((READ, 0), 2, (7, MIB));
    for at in 0..200 {
        assert_eq!(honest.write(0, at * 4096, &[2; 4096]).error, 0);
    }
    // The zeroing takes 1024 records. About 128 of them may wait for the stores at a time.
    let seq = served.scene.cluster.status(0).expect("a status").seq;
    let (committed, applied) = seq.committed.zip(seq.applied).expect("it is a data node");
    assert!(committed - applied < 512, "{seq:?}");
    let range = |cookie| if cookie == 2 { (7, MIB32) } else { (0, 0) };
    let answers = [(); 2].map(|()| zeroing.reply(range));
    assert!(answers.iter().all(|(_, answer)| answer.error == 0));
    assert_eq!(answers[0].0, 2, "a read waits for all zeroes");
    let end = zeroing.call_extended((READ, 0), (BYTES - 5, 5), &[]);
    assert_eq!(end.data, [0; 5]);
    drop((zeroing, honest));
    assert_eq!(served.open(false).call(READ, 0, (0, 1)).error, 0);
}
