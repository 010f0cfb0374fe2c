use super::*;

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
