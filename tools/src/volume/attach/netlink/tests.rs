use super::*;
use crate::system::netlink::{HEADER_BYTES, read_answer};

fn acknowledgement(code: i32) -> Vec<u8> {
    let mut bytes = message(libc::NLMSG_ERROR as u16, 0, &[]);
    bytes[HEADER_BYTES..].copy_from_slice(&code.to_ne_bytes());
    bytes
}

#[test]
fn an_answer_ends_with_its_acknowledgement_or_its_error() {
    let attributes = [attribute(2, b"nbd\0x"), number(1, 7)].concat();
    let mut answer = Vec::new();
    assert!(!read_answer(&message(40, 1, &attributes), &mut answer).unwrap());
    assert!(read_answer(&acknowledgement(0), &mut answer).unwrap());
    assert_eq!(find(&answer, 1), Some(&7u64.to_ne_bytes()[..]));
    assert_eq!(find(&answer, 2), Some(&b"nbd\0x"[..]));
    assert_eq!(find(&answer, 3), None);
    let error = read_answer(&acknowledgement(-libc::EBUSY), &mut answer).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::ResourceBusy);
}

#[test]
fn truncated_answers_and_empty_lengths_are_errors() {
    let whole = message(40, 1, &number(1, 7));
    for length in 1..whole.len() {
        assert!(read_answer(&whole[..length], &mut Vec::new()).is_err());
    }
    assert!(read_answer(&[0; 32], &mut Vec::new()).is_err());
    assert_eq!(find(&[0; 32], 1), None);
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
fn request(command: u8, attributes: &[Vec<u8>]) -> Vec<u8> {
    let device = [attribute(1, &7u32.to_ne_bytes()), attribute(10, b"id\0")];
    message(40, command, &[&device, attributes].concat().concat())
}

#[test]
fn a_new_device_has_its_geometry_one_socket_and_no_request_time_out() {
    let file = tempfile::tempfile().unwrap();
    let geometry = Geometry {
        size_bytes: 1 << 40,
        block_bytes: 512,
        flags: 33,
    };
    let (result, sent) = with_kernel(&[0], |nbd| {
        nbd.connect(std::os::fd::AsFd::as_fd(&file), geometry)
    });
    result.unwrap();
    let item = attribute(1 | NESTED, &attribute(1, &file.as_raw_fd().to_ne_bytes()));
    let expected = [
        number(2, 1 << 40),
        number(3, 512),
        number(5, 33),
        number(8, u32::MAX.into()),
        attribute(7 | NESTED, &item),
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
        let (result, sent) = with_kernel(&[code], |nbd| {
            nbd.reconnect(std::os::fd::AsFd::as_fd(&file))
        });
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
fn lengths_leave_the_padding_out_and_a_datagram_may_have_several_messages() {
    let odd = attribute(2 | NESTED, b"x");
    assert_eq!(
        (odd.len(), u16_at(&odd, 0), find(&odd, 2)),
        (8, Some(5), Some(&b"x"[..]))
    );
    let first = message(40, 1, &odd[..5]);
    assert_eq!((u16_at(&first, 4), u16_at(&first, 6)), (Some(40), Some(5)));
    let mut answer = Vec::new();
    assert!(
        read_answer(
            &[first, vec![0; 3], acknowledgement(0)].concat(),
            &mut answer
        )
        .unwrap()
    );
    assert_eq!(answer, odd[..5]);
}
