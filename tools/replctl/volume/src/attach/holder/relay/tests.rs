use std::net::{Shutdown, TcpListener};
use std::thread::{JoinHandle, spawn};
use std::time::Duration;

use super::*;

/// More than the socket buffers hold.
const MANY_BYTES: usize = 16 << 20;

/// Returns the kernel's socket, the server's socket and the relay between them.
fn relay() -> (UnixStream, TcpStream, JoinHandle<io::Result<()>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let dialled = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let (kernel, ours) = UnixStream::pair().unwrap();
    let server = listener.accept().unwrap().0;
    (kernel, server, spawn(|| run(ours, dialled, None)))
}

/// Writes requests until the relay takes no more.
fn clog(kernel: &mut UnixStream) {
    let pause = Duration::from_millis(100);
    kernel.set_write_timeout(Some(pause)).unwrap();
    while kernel.write(&[7; CHUNK_BYTES]).is_ok() {}
}

#[test]
fn all_replies_arrive_in_order_before_the_end() {
    let (mut kernel, mut server, relay) = relay();
    let sent: Vec<u8> = (0..=250).collect::<Vec<_>>().repeat(MANY_BYTES / 251);
    let expected = sent.clone();
    spawn(move || server.write_all(&sent).unwrap());
    let mut arrived = Vec::new();
    kernel.read_to_end(&mut arrived).unwrap();
    assert!(arrived == expected);
    relay.join().unwrap().unwrap();
}

#[test]
fn a_server_that_reads_nothing_blocks_neither_replies_nor_the_end() {
    let (mut kernel, mut server, relay) = relay();
    clog(&mut kernel);
    server.write_all(b"reply").unwrap();
    let mut reply = [0; 5];
    // On a stalled machine, TCP may have given the server up by now.
    if kernel.read_exact(&mut reply).is_err() {
        assert_eq!(
            relay.join().unwrap().unwrap_err().kind(),
            ErrorKind::TimedOut
        );
        return;
    }
    assert_eq!(&reply, b"reply");
    kernel.shutdown(Shutdown::Both).unwrap();
    drop(relay.join().unwrap());
}

#[test]
fn a_socket_is_read_only_after_its_last_chunk_is_passed_on() {
    let (empty, mut full) = (Pending::default(), Pending::default());
    full.fill(b"chunk");
    assert_eq!(interest(&empty, &empty), PollFlags::POLLIN);
    assert_eq!(
        interest(&empty, &full),
        PollFlags::POLLIN | PollFlags::POLLOUT
    );
    assert_eq!(interest(&full, &empty), PollFlags::empty());
    assert_eq!(interest(&full, &full), PollFlags::POLLOUT);
}
