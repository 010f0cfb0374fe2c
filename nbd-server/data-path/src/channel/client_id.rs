//! What is known about a plain NBD client, and whether two connections belong to the same one (W5).

use std::fmt;
use std::net::IpAddr;

use arrayvec::ArrayString;
use repl_nbd::Headers;
use replicator::types::Time;

/// The client at the other end of a connection that has no claim.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClientId {
    /// The facts that the connection itself gives.
    pub source: Source,
    /// The client's program, if it runs on this host and could be examined.
    pub program: Option<Program>,
}

/// The other end of a connection, as its socket and its negotiation describe it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Source {
    /// A process on the Unix socket.
    Process {
        /// The process that has connected.
        pid: i32,
    },
    /// A process on the Unix socket that has no pid in the PID namespace of `repld`.
    Hidden {
        /// The process's user.
        uid: u32,
        /// The inode of a pidfd. It differs between processes from Linux 6.9 on.
        pidfd_inode: Option<u64>,
    },
    /// A TCP connection.
    Tcp {
        /// The client's address.
        address: IpAddr,
        /// The SHA-256 of the client's certificate, if the connection is encrypted.
        certificate: Option<[u8; 32]>,
        /// A program negotiates all its connections alike. So this tells the kernel's client from
        /// nbdcopy and QEMU on the same host.
        headers: Headers,
    },
}

/// One run of a program: a process, and the processes that it has forked without an `exec`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Program {
    /// The process that has connected.
    pub own: ProcessId,
    /// The oldest living process of the run.
    pub first: ProcessId,
    /// The program's name, in printable ASCII.
    pub name: ArrayString<16>,
}

/// A process. Its start time tells it from a later one with the same pid.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ProcessId {
    /// The process's number.
    pub pid: i32,
    /// The start, in clock ticks since the boot.
    pub start_ticks: u64,
}

impl ClientId {
    /// Whether two connections belong to one client.
    pub fn is_same(&self, other: &Self) -> bool {
        match (self.program, other.program) {
            // A daemon's first process exits, and then `first` changes.
            (Some(one), Some(other)) => one.first == other.first || one.own == other.own,
            _ => self.source == other.source,
        }
    }
}

impl fmt::Display for ClientId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.program, self.source) {
            (Some(Program { name, first, .. }), _) => write!(f, "{name} (pid {})", first.pid),
            (None, Source::Process { pid }) => write!(f, "the client with pid {pid}"),
            (None, Source::Hidden { uid, .. }) => {
                write!(f, "a client of user {uid} in another PID namespace")
            }
            (
                None,
                Source::Tcp {
                    address,
                    certificate,
                    ..
                },
            ) => {
                write!(f, "the client at {address}")?;
                // This is how `openssl x509 -fingerprint -sha256` begins.
                certificate.map_or(Ok(()), |[a, b, c, ..]| {
                    write!(f, " with the certificate {a:02X}:{b:02X}:{c:02X}")
                })
            }
        }
    }
}

/// The plain clients of a volume that the status names.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PlainClients {
    /// The client that is the volume's writer.
    pub writer: Option<ClientId>,
    /// A client that is read-only because of the volume's latest writer, and when it disconnected.
    pub barred: Option<(ClientId, Option<Time>)>,
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A process on the socket. `own` and `first` are a pid and a start time each.
    pub(crate) fn process(own: (i32, u64), first: (i32, u64)) -> ClientId {
        let id = |(pid, start_ticks)| ProcessId { pid, start_ticks };
        ClientId {
            source: Source::Process { pid: own.0 },
            program: Some(Program {
                own: id(own),
                first: id(first),
                name: ArrayString::new(),
            }),
        }
    }

    #[test]
    fn a_program_is_one_client_with_its_forks_but_not_with_the_heir_of_its_pid() {
        let job = process((8, 2), (7, 1));
        let unexamined = |id| ClientId {
            program: None,
            ..id
        };
        for (other, is_same, case) in [
            (process((9, 2), (7, 1)), true, "another job"),
            (process((7, 1), (7, 1)), true, "the parent"),
            (process((8, 2), (8, 2)), true, "the parent has exited"),
            (unexamined(job), true, "/proc did not answer"),
            (process((8, 5), (8, 5)), false, "the job's pid is reused"),
            (process((9, 6), (7, 5)), false, "the parent's pid is reused"),
            (unexamined(process((9, 2), (9, 2))), false, "another pid"),
        ] {
            assert_eq!(
                [job.is_same(&other), other.is_same(&job)],
                [is_same; 2],
                "{case}"
            );
        }
    }

    #[test]
    fn a_tcp_client_is_its_address_its_certificate_and_its_kind() {
        let tcp = |host, certificate: Option<u8>, headers| ClientId {
            source: Source::Tcp {
                address: [10, 0, 0, host].into(),
                certificate: certificate.map(|byte| [byte; 32]),
                headers,
            },
            program: None,
        };
        let all = [
            tcp(1, None, Headers::Simple),
            tcp(2, None, Headers::Simple),
            tcp(1, None, Headers::Structured),
            tcp(1, Some(1), Headers::Simple),
            tcp(1, Some(2), Headers::Simple),
            tcp(2, Some(1), Headers::Simple),
        ];
        for (index, one) in all.iter().enumerate() {
            assert_eq!(all.iter().position(|other| one.is_same(other)), Some(index));
        }
    }
}
