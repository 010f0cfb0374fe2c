//! Fuzzes the client's side of the NBD handshake.

use repl_nbd::protocol::PAYLOAD_BYTES_MAX;
use repl_nbd::{Export, ExportTable, Limits, Session};
use repl_cluster::nbd_client::{ClientError, ExportDetails, Handshake, HandshakeEvent};

/// Feeds `input` to a client in chunks of `step` bytes. If the export opens, returns the bytes
/// consumed and the export's details.
fn hear(input: &[u8], step: usize) -> Result<Option<(usize, ExportDetails)>, ClientError> {
    let mut handshake = Handshake::new("db")?;
    let mut output = Vec::new();
    let mut taken = 0;
    for piece in input.chunks(step) {
        let (bytes, event) = handshake.handle(piece, &mut output)?;
        // The client sends only its flags and one option, for any input.
        assert!(output.len() < 64);
        taken += bytes;
        match event {
            HandshakeEvent::Open(details) => return Ok(Some((taken, details))),
            HandshakeEvent::NeedInput => assert_eq!(bytes, piece.len()),
        }
    }
    Ok(None)
}

/// Parses a server's handshake. The first byte selects the chunk size, which must not affect the
/// result.
pub fn check(input: &[u8]) {
    let Some((&how, input)) = input.split_first() else {
        return;
    };
    let whole = hear(input, input.len().max(1));
    let cut = hear(input, 1 + usize::from(how));
    assert_eq!(format!("{whole:?}"), format!("{cut:?}"));
    match whole {
        Err(error) => crate::assert_readable(&error.to_string()),
        Ok(None) => {}
        Ok(Some((_, details))) => {
            assert!(i64::try_from(details.size_bytes).is_ok());
            assert!(details.block_bytes_min.is_power_of_two());
            assert!(details.block_bytes_min <= details.block_bytes_preferred);
            assert!(details.payload_bytes_max <= PAYLOAD_BYTES_MAX);
            assert!(details.payload_bytes_max >= details.block_bytes_min);
        }
    }
}

/// Returns our own server's handshake, as Primary and as Secondary.
pub fn seeds() -> Vec<Vec<u8>> {
    let answers = |serving| {
        let export = Export {
            name: "db".to_owned(),
            size_bytes: 1 << 20,
            trims: true,
            read_only: false,
        };
        let mut exports = ExportTable::new(vec![export], "pbx-b is Primary").expect("a good name");
        if serving {
            exports.set_serving(Ok(()));
        }
        let mut client = Handshake::new("db").expect("a good name");
        let mut server = Session::new(Limits::default());
        let (mut heard, mut said) = (vec![20], Vec::new());
        while heard.len() == 1 || !server.output().is_empty() {
            let answer = server.output().to_vec();
            server.advance_output(usize::MAX);
            let _ = client.handle(&answer, &mut said);
            heard.extend(answer);
            while server.output().is_empty() && !said.is_empty() {
                let (taken, _) = server.negotiate(&said, &exports);
                said.drain(..taken);
            }
        }
        heard
    };
    vec![answers(true), answers(false)]
}
