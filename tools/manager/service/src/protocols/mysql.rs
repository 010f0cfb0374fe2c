//! The client protocol of MySQL and MariaDB, as far as a ping without a password needs it.

use std::io::{self, Read, Write};

use super::Next;

// The first bytes of the packets.
const OK: u8 = 0;
const QUIT: u8 = 1;
const GREETING: u8 = 10;
const PING: u8 = 14;
const SWITCH_PLUGIN: u8 = 0xfe;
/// `LONG_PASSWORD`, `PROTOCOL_41`, `SECURE_CONNECTION` and `PLUGIN_AUTH`.
const CAPABILITIES: [u8; 4] = [0x01, 0x82, 0x08, 0];
/// The largest packet, 64 KiB, and the character set UTF-8.
const LIMITS: [u8; 5] = [0, 0, 1, 0, 33];
/// The most ways to log in that one account is expected to have.
const PLUGINS_MAX: usize = 4;

/// MariaDB logs a connection that ends without a login. By default it admits root on its socket.
pub(super) fn ping(
    line: &mut (impl Read + Write),
    mut pause: impl FnMut() -> bool,
) -> io::Result<Next> {
    if receive(line)?.1 != GREETING {
        return Ok(Next::Later);
    }
    if !log_in(line)? {
        return Ok(Next::Never);
    }
    while pause() {
        send(line, 0, &[PING])?;
        receive(line)?;
    }
    send(line, 0, &[QUIT]).map(|()| Next::Later)
}

fn log_in(line: &mut (impl Read + Write)) -> io::Result<bool> {
    let account = b"root\0\0mysql_native_password\0";
    send(
        line,
        1,
        &[&CAPABILITIES[..], &LIMITS, &[0; 23], account].concat(),
    )?;
    for _ in 0..PLUGINS_MAX {
        match receive(line)? {
            (number, SWITCH_PLUGIN) => send(line, number.wrapping_add(1), &[])?,
            (_, kind) => return Ok(kind == OK),
        }
    }
    Ok(false)
}

fn send(line: &mut impl Write, number: u8, body: &[u8]) -> io::Result<()> {
    let length = u8::try_from(body.len()).expect("each request is short");
    line.write_all(&[&[length, 0, 0, number], body].concat())
}

/// Returns the number and the first byte of the next packet.
fn receive(line: &mut impl Read) -> io::Result<(u8, u8)> {
    let mut header = [0; 4];
    line.read_exact(&mut header)?;
    let [low, high, 0, number] = header else {
        return Err(io::ErrorKind::InvalidData.into());
    };
    let mut body = vec![0; usize::from(high) << 8 | usize::from(low)];
    line.read_exact(&mut body)?;
    Ok((number, *body.first().ok_or(io::ErrorKind::InvalidData)?))
}

#[cfg(test)]
mod tests {
    use std::net::Shutdown;
    use std::os::unix::net::UnixStream;

    use super::*;

    #[test]
    fn only_a_refused_login_ends_the_questions() {
        for (answers, expected) in [
            (&[GREETING, OK, OK][..], Some(Next::Later)),
            (&[GREETING, SWITCH_PLUGIN, OK, OK], Some(Next::Later)),
            (&[GREETING, 0xff], Some(Next::Never)),
            (&[0xff], Some(Next::Later)),
            (&[GREETING, OK], None),
        ] {
            let (mut ours, mut server) = UnixStream::pair().unwrap();
            for answer in answers {
                send(&mut server, 0, &[*answer]).unwrap();
            }
            server.shutdown(Shutdown::Write).unwrap();
            let mut is_first = true;
            let next = ping(&mut ours, || std::mem::take(&mut is_first));
            assert_eq!(next.ok(), expected, "{answers:?}");
        }
    }
}
