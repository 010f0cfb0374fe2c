use super::*;

fn message(kind: u16, flags: u16, body: &[u8]) -> Vec<u8> {
    let length = 16 + body.len() as u32;
    [length.as_bytes(), [kind, flags].as_bytes(), &[0; 8], body].concat()
}

fn acknowledgement(code: i32) -> Vec<u8> {
    message(2, 0, [code, 0, 0, 0, 0].as_bytes())
}

/// Runs `call` against a kernel that answers with `codes`. Returns the result and the requests.
fn with_kernel<T>(codes: &[i32], call: impl FnOnce(&Nbd) -> T) -> (T, Vec<Vec<u8>>) {
    let (ours, kernel) = std::os::unix::net::UnixDatagram::pair().unwrap();
    ours.set_nonblocking(true).unwrap();
    kernel.set_nonblocking(true).unwrap();
    for code in codes {
        kernel.send(&acknowledgement(*code)).unwrap();
    }
    let nbd = Nbd {
        socket: ours.into(),
        family: 40,
        index: 7,
        identifier: Some("id".to_owned()),
    };
    let result = call(&nbd);
    let mut buffer = [0; 256];
    let next = || {
        kernel
            .recv(&mut buffer)
            .ok()
            .map(|length| buffer[..length].to_vec())
    };
    (result, std::iter::from_fn(next).collect())
}

/// Returns a request for that device. The tests take their numbers from `linux/nbd-netlink.h`.
fn request(command: u8, attributes: &[DefaultNla]) -> Vec<u8> {
    let mut settings = vec![0; attributes.buffer_len()];
    attributes.emit(&mut settings);
    let index = [[8_u16, 1].as_bytes(), 7_u32.as_bytes()].concat();
    let identifier = [[7_u16, 10].as_bytes(), b"id\0\0"].concat();
    message(
        40,
        5,
        &[vec![command, 1, 0, 0], index, identifier, settings].concat(),
    )
}

#[test]
fn a_new_device_has_its_geometry_one_socket_and_no_request_time_out() {
    let file = tempfile::tempfile().unwrap();
    let geometry = Geometry {
        size_bytes: 1 << 40,
        block_bytes: 512,
        flags: 33,
    };
    let (result, sent) = with_kernel(&[0], |nbd| nbd.connect(file.as_fd(), geometry));
    result.unwrap();
    let item = [
        [12_u16, 0x8001, 8, 1].as_bytes(),
        file.as_raw_fd().as_bytes(),
    ]
    .concat();
    let expected = [
        number(2, 1 << 40),
        number(3, 512),
        number(5, 33),
        number(8, u32::MAX.into()),
        DefaultNla::new(0x8007, item),
    ];
    assert_eq!(sent, [request(1, &expected)]);
}

#[test]
fn a_connection_is_taken_only_if_the_kernel_reaches_the_invalid_socket_after_it() {
    let file = tempfile::tempfile().unwrap();
    for (code, expected) in [
        (0, Some(false)),
        (-libc::EBADF, Some(true)),
        (-libc::EINVAL, None),
    ] {
        let (result, sent) = with_kernel(&[code], |nbd| nbd.reconnect(file.as_fd()));
        assert_eq!(result.ok(), expected);
        assert_eq!(sent, [request(3, &[sockets(&[file.as_raw_fd(), -1])])]);
    }
}

#[test]
fn each_setting_is_one_attribute() {
    let ((), sent) = with_kernel(&[0; 6], |nbd| {
        for is_on in [true, false] {
            nbd.set_waiting(is_on).unwrap();
            nbd.set_disconnect_on_close(is_on).unwrap();
        }
        nbd.set_size(8192).unwrap();
        nbd.disconnect().unwrap();
    });
    let settings = [(8, u32::MAX.into()), (6, 2), (8, 0), (6, 0), (2, 8192)];
    assert_eq!(
        sent[..5],
        settings.map(|(kind, value)| request(3, &[number(kind, value)]))
    );
    assert_eq!(sent[5..], [request(2, &[])]);
}

#[test]
fn the_time_out_of_a_size_change_ends_with_it_also_after_a_refusal() {
    let expected = [
        request(3, &[number(4, 30)]),
        request(3, &[number(2, 8192), number(4, 0)]),
        request(3, &[number(4, 0)]),
    ];
    for codes in [&[0, 0][..], &[0, -libc::EINVAL, 0], &[-libc::EINVAL]] {
        let (result, sent) = with_kernel(codes, |nbd| nbd.set_size_or_fail(8192));
        assert_eq!(result.is_ok(), codes == [0, 0]);
        assert_eq!(sent, expected[..codes.len()]);
    }
}

#[test]
fn a_datagram_may_have_several_messages_but_no_truncated_one() {
    let (ours, kernel) = std::os::unix::net::UnixDatagram::pair().unwrap();
    let count = |datagram: &[u8]| {
        kernel.send(datagram).unwrap();
        netlink::receive::<GenlMessage<Answer>>(&ours)
            .ok()
            .map(|all| all.len())
    };
    let odd = message(40, 0, &[1; 5]);
    assert_eq!(
        count(&[&odd[..], &[0; 3], &acknowledgement(0)].concat()),
        Some(2)
    );
    assert!((1..odd.len()).all(|length| count(&odd[..length]).is_none()));
    assert_eq!(count(&[0; 32]), None);
}
