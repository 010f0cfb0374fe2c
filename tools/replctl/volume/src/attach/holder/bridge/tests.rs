use repl_nbd::protocol::REQUEST_MAGIC;

use super::*;

const READ: u16 = 0;
const WRITE: u16 = 1;

fn request(command: u16, cookie: u64, payload: &[u8]) -> Vec<u8> {
    let mut header = RequestHeader::new_zeroed();
    (header.magic, header.command) = (REQUEST_MAGIC.into(), command.into());
    (header.cookie, header.len) = (cookie.into(), 4.into());
    [header.as_bytes(), payload].concat()
}

fn reply(cookie: u64, result: Result<(), NbdError>, payload: &[u8]) -> Vec<u8> {
    [&simple_reply(Cookie(cookie), result), payload].concat()
}

fn expect(from: &mut UnixStream, expected: &[u8]) {
    let mut bytes = vec![0; expected.len()];
    from.read_exact(&mut bytes).unwrap();
    assert_eq!(bytes, expected);
}

/// Returns a bridge, and the kernel's socket.
fn bridge() -> (Bridge, UnixStream) {
    let bridge = Bridge::start().unwrap();
    let kernel = bridge.kernel.try_clone().unwrap();
    (bridge, kernel)
}

fn add_server(bridge: &Bridge) -> UnixStream {
    let (client, server) = UnixStream::pair().unwrap();
    bridge.add(client.as_fd()).unwrap();
    server
}

#[test]
fn a_request_is_repeated_until_one_server_has_answered_it_completely() {
    let (bridge, mut kernel) = bridge();
    let (write, read) = (request(WRITE, 1, b"data"), request(READ, 2, b""));
    kernel.write_all(&[&write[..], &read].concat()).unwrap();
    expect(&mut add_server(&bridge), &write);

    let mut second = add_server(&bridge);
    expect(&mut second, &write);
    second.write_all(&reply(1, Ok(()), b"")).unwrap();
    expect(&mut second, &read);
    second.write_all(&reply(2, Ok(()), b"xx")).unwrap();
    drop(second);

    let mut third = add_server(&bridge);
    expect(&mut third, &read);
    third.write_all(&reply(2, Ok(()), b"data")).unwrap();
    expect(&mut kernel, &reply(1, Ok(()), b""));
    expect(&mut kernel, &reply(2, Ok(()), b"data"));
}

#[test]
fn requests_without_a_server_fail_only_on_command() {
    let (mut failing, mut kernel) = bridge();
    kernel.write_all(&request(READ, 1, b"")).unwrap();
    failing.fail_requests();
    expect(&mut kernel, &reply(1, Err(NbdError::Io), b""));

    let (ending, mut kernel) = bridge();
    kernel.write_all(&request(READ, 1, b"")).unwrap();
    drop(ending);
    assert_eq!(kernel.read(&mut [0]).unwrap_or(0), 0);
}

#[test]
fn only_a_successful_read_has_data_and_a_reply_must_have_its_cookie() {
    let answer = |command, sent: Vec<u8>| {
        let (mut ours, mut server) = UnixStream::pair().unwrap();
        server.write_all(&[&sent[..], b"next"].concat()).unwrap();
        let (request, mut header) = (request(command, 1, b""), RequestHeader::new_zeroed());
        header.as_mut_bytes().copy_from_slice(&request);
        exchange(&mut ours, &header, &request).ok()
    };
    for (command, sent) in [
        (READ, reply(1, Ok(()), b"data")),
        (READ, reply(1, Err(NbdError::Io), b"")),
        (WRITE, reply(1, Ok(()), b"")),
    ] {
        assert_eq!(answer(command, sent.clone()), Some(sent));
    }
    assert_eq!(answer(WRITE, reply(2, Ok(()), b"")), None);
}

#[test]
fn a_disconnection_or_an_oversized_write_ends_the_bridge_without_a_reply() {
    const DISCONNECT: u16 = 2;
    let mut oversized = RequestHeader::new_zeroed();
    (oversized.command, oversized.len) = (WRITE.into(), (PAYLOAD_BYTES_MAX + 1).into());
    for (sent, expected) in [
        (request(DISCONNECT, 1, b""), Ok(())),
        (
            oversized.as_bytes().to_vec(),
            Err(io::ErrorKind::InvalidData),
        ),
    ] {
        let (mut kernel, ours) = UnixStream::pair().unwrap();
        kernel.write_all(&sent).unwrap();
        kernel.shutdown(Shutdown::Write).unwrap();
        let (_, servers) = channel();
        assert_eq!(run(ours, &servers).map_err(|error| error.kind()), expected);
    }
}
