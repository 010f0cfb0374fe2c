//! Reserves ports for the demo and the tests.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::UnixListener;

/// A free loopback TCP port. No other caller of [`Port::reserve`], in any process, gets the same
/// port while this value exists.
#[derive(Debug)]
pub struct Port {
    number: u16,
    /// An abstract Unix socket that acts as a lock. It is visible in the whole network namespace,
    /// and is released when the process exits.
    _reservation: UnixListener,
}

impl Port {
    /// Reserves a free port below the ephemeral port range.
    pub fn reserve() -> io::Result<Self> {
        const FIRST: u64 = 20_000;
        const COUNT: u64 = 12_000;
        let mut last = io::Error::from(io::ErrorKind::AddrInUse);
        for _ in 0..200 {
            let random = getrandom::u64()?;
            let number = (FIRST + random % COUNT) as u16;
            match Self::try_number(number) {
                Ok(port) => return Ok(port),
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    fn try_number(number: u16) -> io::Result<Self> {
        let name = format!("replicator-port-{number}");
        let address = std::os::unix::net::SocketAddr::from_abstract_name(name)?;
        let reservation = UnixListener::bind_addr(&address)?;
        TcpListener::bind(SocketAddr::from((Ipv4Addr::LOCALHOST, number)))?;
        Ok(Self {
            number,
            _reservation: reservation,
        })
    }

    /// The port's number.
    #[must_use]
    pub fn number(&self) -> u16 {
        self.number
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reserved_port_is_not_handed_out_twice() {
        let port = Port::reserve().expect("a port");
        assert!(Port::try_number(port.number()).is_err());
        let number = port.number();
        drop(port);
        assert!(Port::try_number(number).is_ok());
    }
}
