//! Decides which plain client may write to a volume (W4, W5). It has no I/O and no state: the
//! writer is the client whose open connections have written.

use crate::channel::ClientId;

/// A connection's right to write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Access {
    /// W5 does not apply: the connection has a claim, or the config decides.
    Exempt,
    /// The connection has not written yet.
    Reader(ClientId),
    /// The connection has written, so its client is the volume's writer.
    Writer(ClientId),
    /// The connection is read-only for good. If a later write passed, the volume would get only a
    /// part of the client's writes.
    Barred(ClientId),
}

impl Access {
    pub(super) fn writer(self) -> Option<ClientId> {
        match self {
            Self::Writer(client) => Some(client),
            _ => None,
        }
    }

    /// Whether the connection belongs to `client`, and is not barred.
    pub(super) fn is_of(self, client: &ClientId) -> bool {
        matches!(self, Self::Reader(own) | Self::Writer(own) if own.is_same(client))
    }
}

/// The state of the owner of a volume's write lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Owner {
    /// There is no lease, or its owner has stayed away.
    Absent,
    /// The owner has no open connection, but may be about to make one.
    Expected,
    Connected,
}

/// The answer to a plain client that is about to write on a connection for the first time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Decision {
    /// The client becomes the volume's writer.
    Begin,
    /// The client is the writer already.
    Join,
    /// The write waits for the owner of the lease.
    Wait,
    /// The volume has another writer. `None` is the owner of the lease.
    Bar(Option<ClientId>),
}

/// Applies W5 to `client`. `writers` has the client of each open connection that has written.
pub(super) fn decide(
    owner: Owner,
    writers: impl Iterator<Item = ClientId>,
    client: &ClientId,
) -> Decision {
    let mut decision = match owner {
        Owner::Connected => return Decision::Bar(None),
        Owner::Expected => Decision::Wait,
        Owner::Absent => Decision::Begin,
    };
    for writer in writers {
        if writer.is_same(client) {
            return Decision::Join;
        }
        decision = Decision::Bar(Some(writer));
    }
    decision
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::channel::client_id::tests::process;

    #[test]
    fn a_client_writes_only_if_the_volume_has_no_other_writer_and_expects_none() {
        let (client, fork) = (process((1, 1), (1, 1)), process((2, 1), (1, 1)));
        let other = process((3, 1), (3, 1));
        for (owner, writers, expected) in [
            (Owner::Absent, &[][..], Decision::Begin),
            (Owner::Absent, &[client], Decision::Join),
            (Owner::Absent, &[fork, fork], Decision::Join),
            (Owner::Absent, &[other], Decision::Bar(Some(other))),
            (Owner::Expected, &[], Decision::Wait),
            (Owner::Expected, &[other], Decision::Bar(Some(other))),
            (Owner::Connected, &[], Decision::Bar(None)),
            (Owner::Connected, &[client], Decision::Bar(None)),
        ] {
            let decision = decide(owner, writers.iter().copied(), &client);
            assert_eq!(decision, expected, "{owner:?}, {writers:?}");
        }
    }

    #[test]
    fn only_a_connection_that_has_written_makes_a_writer() {
        let client = process((1, 1), (1, 1));
        let all = [Access::Reader, Access::Writer, Access::Barred].map(|access| access(client));
        assert_eq!(all.map(Access::writer), [None, Some(client), None]);
        assert_eq!(all.map(|access| access.is_of(&client)), [true, true, false]);
    }
}
