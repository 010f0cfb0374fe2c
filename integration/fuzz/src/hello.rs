//! Fuzzes a peer's hello, which may carry a refusal.

use replicator::wire::hello::{FEATURE_LEVEL, HELLO_BYTES, Hello, WIRE_VERSION};
use replicator::wire::numbers::NodeList;

const CHECKSUM_AT: usize = HELLO_BYTES - 4;

fn expected() -> Hello {
    Hello {
        version: WIRE_VERSION,
        level: FEATURE_LEVEL,
        encrypts: false,
        digest: [7; 16],
        resource: crate::name("pbx"),
        from: crate::name("pbx-a"),
        to: crate::name("pbx-b"),
        nodes: NodeList::default(),
        refusal: None,
    }
}

/// Parses the input, padded with zeroes, as a hello.
pub fn check(input: &[u8]) {
    let mut bytes = [0; HELLO_BYTES];
    let used = input.len().min(HELLO_BYTES);
    bytes[..used].copy_from_slice(&input[..used]);
    let _ = Hello::decode(&bytes);

    let checksum = crc32fast::hash(&bytes[..CHECKSUM_AT]);
    bytes[CHECKSUM_AT..].copy_from_slice(&checksum.to_le_bytes());
    let said = match Hello::decode(&bytes) {
        Ok(hello) => hello,
        Err(error) => return crate::assert_readable(&error.to_string()),
    };
    assert_eq!(Hello::decode(&said.encode()).as_ref(), Ok(&said));
    if let Err(error) = said.check(&expected()) {
        let reason = error.to_string();
        crate::assert_readable(&reason);
        let refusal = expected().refuse(&reason);
        assert_eq!(Hello::decode(&refusal.encode()), Ok(refusal));
    }
}

/// Returns a hello and a refusal.
pub fn seeds() -> Vec<Vec<u8>> {
    let refusal = expected().refuse("run the same version on all nodes");
    [expected(), refusal]
        .map(|hello| crate::without_zeroes(&hello.encode()[..CHECKSUM_AT]).to_vec())
        .to_vec()
}
