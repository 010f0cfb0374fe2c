use std::io::Read;
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use super::*;
use crate::reactor::pool::PoolSizes;
use crate::reactor::ring::Segment;
use crate::tls::Channel;
use crate::tls::channel::tests::pair;
use crate::tls::kernel::renews_keys;
use crate::tls::records::PAYLOAD_BYTES_MAX;

/// Echoes all received data, and requests a key update in every fifth round.
fn echo(mut socket: TcpStream, mut channel: Channel) {
    let mut arrived = vec![0; 3 * PAYLOAD_BYTES_MAX];
    for round in 0.. {
        let length = socket.read(&mut arrived).unwrap();
        if length == 0 {
            return;
        }
        channel.arrived(&arrived[..length]).unwrap();
        let heard = channel.take(usize::MAX);
        if round % 5 == 0 {
            socket.write_all(&channel.ask_for_key()).unwrap();
        }
        let is_over = heard.ends_with(b"goodbye!");
        let answer = &heard[..heard.len() - usize::from(is_over)];
        socket.write_all(&channel.seal(answer).unwrap()).unwrap();
        if is_over {
            socket.write_all(&channel.close()).unwrap();
            return;
        }
    }
}

fn pool() -> Pool {
    Pool::new(&PoolSizes {
        connection_blocks: 1024,
        ..PoolSizes::ONES
    })
    .unwrap()
}

fn connected() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let near = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    (near, listener.accept().unwrap().0)
}

/// Uses kernel TLS if the kernel supports key updates, and user-space TLS otherwise.
#[test]
fn what_is_sent_encrypted_comes_back_while_keys_are_renewed() {
    let pool = pool();
    let (near, far) = connected();
    far.set_nodelay(true).unwrap();
    far.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    let (mut ours, mut theirs) = pair(5000);
    ours.renew_after(3);
    theirs.renew_after(3);
    let tls = Encryption::hand_over(ours, &near);
    let is_in_kernel = matches!(tls, Encryption::Kernel(..));
    assert_eq!(is_in_kernel, renews_keys() == Some(true));
    let mut link = Link::new(Stream::Tcp(near), Some(tls), &[], &pool).unwrap();
    assert_eq!(link.can_receive_directly(), is_in_kernel);

    std::thread::scope(|scope| {
        scope.spawn(move || echo(far, theirs));
        let mut ring = Ring::new(8).unwrap();
        for round in 0..60_usize {
            let said: Vec<_> = (0..=round % 4)
                .map(|piece| {
                    let length = (round * 977 + piece * 4111) % 30_000 + 1;
                    vec![(round * 4 + piece) as u8; length]
                })
                .collect();
            let heard = converse(&mut link, &mut ring, &pool, &said);
            assert!(heard.unwrap() == said.concat(), "{round}");
        }
        // The echo omits the last byte and sends close_notify, in the same read or a later one.
        let closed = converse(&mut link, &mut ring, &pool, &[b"goodbye!".to_vec()]);
        let closed = closed.unwrap_err().to_string();
        assert_eq!(closed, RecordError::Closed.to_string());
        link.shut_down();
    });
}

#[test]
fn what_arrives_with_the_end_of_the_encryption_is_taken_before_it() {
    let (near, mut far) = connected();
    let (ours, mut theirs) = pair(5000);
    let tls = Encryption::Records(Box::new(ours));
    let mut link = Link::new(Stream::Tcp(near), Some(tls), &[], &pool()).unwrap();
    let said = [theirs.seal(b"the last words").unwrap(), theirs.close()];
    far.write_all(&said.concat()).unwrap();
    let mut ring = Ring::new(8).unwrap();
    let mut receive = |link: &mut Link| {
        let mut ended = Vec::new();
        link.receive(&mut ring, Tag::PeerReceive(0));
        while ended.is_empty() {
            ring.enter(Some(Duration::from_secs(5))).unwrap();
            ring.reap(&mut ended);
        }
        link.received_bulk(ended[0].result)
    };
    receive(&mut link).unwrap();
    assert_eq!(link.received(), b"the last words");
    link.consume(link.received().len());
    assert_eq!(receive(&mut link), Err(LinkError::Closed));
}

/// Sends `pieces`, and receives the same number of bytes.
fn converse(
    link: &mut Link,
    ring: &mut Ring<Tag>,
    pool: &Pool,
    said: &[Vec<u8>],
) -> Result<Vec<u8>, LinkError> {
    let (sends, receives) = (Tag::PeerSend(0), Tag::PeerReceive(0));
    for piece in said {
        let mut buffer = pool.alloc_connection(8).unwrap();
        buffer.bytes_mut()[..piece.len()].copy_from_slice(piece);
        link.outgoing().push(Segment {
            buffer,
            start: 0,
            length: piece.len(),
        });
    }
    link.send(ring, sends)?;
    let length = said.iter().map(Vec::len).sum();
    let (mut heard, mut ended) = (Vec::new(), Vec::new());
    while heard.len() < length || link.is_sending() {
        if !link.is_receiving() {
            link.receive(ring, receives);
        }
        ring.enter(Some(Duration::from_secs(5))).unwrap();
        ring.reap(&mut ended);
        for completion in ended.drain(..) {
            if completion.tag == sends {
                link.sent(ring, sends, completion.result)?;
            } else {
                link.received_bulk(completion.result)?;
                heard.extend_from_slice(link.received());
                link.consume(link.received().len());
            }
        }
    }
    Ok(heard)
}

/// Covers user-space TLS, and kernel TLS if the kernel supports key updates.
#[test]
fn a_link_that_is_closed_or_dropped_sends_close_notify_once() {
    for (may_use_kernel, closes) in [(false, true), (false, false), (true, true)] {
        let (near, mut far) = connected();
        let (ours, mut theirs) = pair(5000);
        let tls = if may_use_kernel {
            Encryption::hand_over(ours, &near)
        } else {
            Encryption::Records(Box::new(ours))
        };
        let mut link = Link::new(Stream::Tcp(near), Some(tls), &[], &pool()).unwrap();
        if closes {
            link.close();
        }
        drop(link);
        let mut arrived = Vec::new();
        far.read_to_end(&mut arrived).unwrap();
        assert_eq!(theirs.arrived(&arrived), Err(RecordError::Closed));
        assert_eq!(theirs.arrived(&[]), Err(RecordError::Closed));
    }
}
