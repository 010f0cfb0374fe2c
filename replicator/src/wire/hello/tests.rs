use proptest::prelude::*;

use super::*;

fn name(text: &str) -> Name {
    Name::from(text).unwrap()
}

fn hello() -> Hello {
    Hello {
        version: WIRE_VERSION,
        level: 0,
        encrypts: false,
        digest: [7; 16],
        resource: name("pbx"),
        from: name("pbx-a"),
        to: name("pbx-b"),
        nodes: NodeList::default(),
        refusal: None,
    }
}

#[test]
fn encoding_round_trips() {
    let refusal = hello().refuse("the config differs");
    for sent in [hello(), refusal] {
        assert_eq!(Hello::decode(&sent.encode()), Ok(sent));
    }
    assert_eq!(hello().check(&hello()), Ok(()));
    let error = refusal.check(&hello()).unwrap_err();
    assert_eq!(error.to_string(), "the peer refused: the config differs");
}

#[test]
fn a_long_reason_is_truncated_at_a_character_boundary() {
    let refusal = hello().refuse(&"\u{e4}".repeat(300));
    assert_eq!(refusal.refusal.unwrap().len(), 254);
    assert_eq!(Hello::decode(&refusal.encode()), Ok(refusal));
}

#[test]
fn each_mismatch_is_reported() {
    let fits = hello();
    for (other, fragment) in [
        (
            Hello {
                resource: name("x"),
                ..fits
            },
            "resource \"x\", but this is \"pbx\"",
        ),
        (
            Hello {
                from: name("x"),
                ..fits
            },
            "node \"x\" answered at the address of \"pbx-a\"",
        ),
        (
            Hello {
                to: name("x"),
                ..fits
            },
            "tried to reach node \"x\", but this is \"pbx-b\"",
        ),
        (
            Hello {
                digest: [8; 16],
                ..fits
            },
            "use the same file on all",
        ),
        (
            Hello { version: 9, ..fits },
            "protocol version 9, this node 3",
        ),
    ] {
        let error = other.check(&fits).unwrap_err().to_string();
        assert!(error.contains(fragment), "{error}");
    }
}

#[test]
fn another_version_is_recognised_whatever_it_holds() {
    let bytes = Hello {
        version: 1,
        ..hello()
    }
    .encode();
    assert_eq!(Hello::decode(&bytes), Err(HelloError::Version(1)));
}

/// The golden bytes. Changing them changes the format: raise its version, and update
/// `docs/internals/format.md`.
#[test]
fn the_encoding_matches_the_golden_bytes() {
    let bytes = hello().refuse("no").encode();
    let hex = |bytes: &[u8]| -> String { bytes.iter().map(|b| format!("{b:02x}")).collect() };
    assert_eq!(
        hex(&bytes[..32]),
        "52504c48454c4c4f030001000000000007070707070707070707070707070707"
    );
    assert_eq!(bytes[32..36], *b"\x03pbx");
    assert_eq!(bytes[96..102], *b"\x05pbx-a");
    assert_eq!(bytes[160..166], *b"\x05pbx-b");
    assert_eq!(bytes[224..228], *b"\x02\0no");
    assert_eq!(hex(&bytes[508..]), "47465a73");
    // The first release ignores the two bytes of the level.
    let newer = Hello {
        level: 0x0102,
        ..hello()
    };
    assert_eq!(newer.encode()[11..13], [2, 1]);
    assert_eq!(Hello::decode(&newer.encode()), Ok(newer));
    assert!(hello().check(&newer).is_err() && newer.check(&hello()).is_ok());
}

/// Recomputes the checksum of `bytes`.
fn sealed(mut bytes: [u8; HELLO_BYTES]) -> [u8; HELLO_BYTES] {
    let checksum = crc32fast::hash(&bytes[..CHECKSUM_AT]);
    bytes[CHECKSUM_AT..].copy_from_slice(&checksum.to_le_bytes());
    bytes
}

#[test]
fn a_malformed_hello_is_rejected() {
    let good = hello().refuse("no").encode();
    let with = |at: usize, byte: u8| {
        let mut bytes = good;
        bytes[at] = byte;
        sealed(bytes)
    };
    assert_eq!(Hello::decode(&[0; HELLO_BYTES]), Err(HelloError::NotAHello));
    assert_eq!(Hello::decode(&with(10, 2)), Err(HelloError::Field("kind")));
    assert_eq!(
        Hello::decode(&with(32, 64)),
        Err(HelloError::Field("resource"))
    );
    assert_eq!(
        Hello::decode(&with(33, b'\n')),
        Err(HelloError::Field("resource"))
    );
    assert_eq!(
        Hello::decode(&with(96, 255)),
        Err(HelloError::Field("sender"))
    );
    assert_eq!(
        Hello::decode(&with(225, 1)),
        Err(HelloError::Field("reason"))
    );
    assert_eq!(
        Hello::decode(&with(226, 0x1b)),
        Err(HelloError::Field("reason"))
    );
    assert_eq!(
        Hello::decode(&with(226, 0xff)),
        Err(HelloError::Field("reason"))
    );
}

proptest! {
    #[test]
    fn a_damaged_byte_is_noticed(at in 0..HELLO_BYTES, flip in 1u8..) {
        let mut bytes = hello().encode();
        bytes[at] ^= flip;
        prop_assert!(Hello::decode(&bytes).is_err());
    }

    #[test]
    fn decoding_never_panics(rest in proptest::collection::vec(any::<u8>(), HELLO_BYTES - 10)) {
        let mut bytes = hello().encode();
        bytes[10..].copy_from_slice(&rest);
        if let Ok(hello) = Hello::decode(&sealed(bytes)) {
            let _ = hello.check(&super::tests::hello());
        }
    }
}

#[test]
fn while_a_node_is_added_configs_may_differ_but_not_in_roles() {
    let of = |digest, nodes: &[(&str, bool)]| Hello {
        digest: [digest; 16],
        nodes: NodeList::new(nodes.iter().copied()),
        ..hello()
    };
    let ours = of(1, &[("pbx-a", false), ("pbx-b", false)]);
    let more = of(2, &[("pbx-a", false), ("pbx-aa", false), ("pbx-b", false)]);
    assert_eq!(Hello::decode(&more.encode()), Ok(more));
    assert_eq!(more.check(&ours), Ok(()));
    assert_eq!(ours.check(&more), Ok(()));
    let witness = of(2, &[("pbx-a", false), ("pbx-b", true)]);
    assert_eq!(witness.check(&ours), Err(HelloError::Digest));
    assert_eq!(of(2, &[]).check(&ours), Err(HelloError::Digest));
    // A refusal has no node list, so its config must match the digest exactly.
    assert_eq!(more.refuse("a question").nodes, NodeList::default());
}
