//! The exchange of hellos between nodes, and the switch to TLS ([`repl_cluster::tls::agreement`]).

use repl_cluster::admin::roster::Roster;
use repl_cluster::tls::agreement::after_answer;
use repl_cluster::tls::explain::explain_dialling;
use repl_cluster::tls::identity::Identity;
use repl_cluster::tls::{Handshake, explain_io};

use super::*;

impl Peers {
    /// Sends a hello and returns the answer. Uses TLS if both nodes support it.
    pub(super) async fn greet(
        &self,
        socket: &Socket,
        to: &Node,
        hello: Hello,
    ) -> Result<Hello, PeerError> {
        let identity = self.trust.identity();
        let hello = Hello {
            encrypts: identity.is_some(),
            ..hello
        };
        let mut bytes = hello.encode().to_vec();
        let answer = exchange(socket, bytes.clone()).await?;
        hello::check_address(&self.cx.config(), &self.cx.node(), to, &answer)?;
        let accepts_clear = self.trust.accepts_clear() && !to.runs_repl_witness();
        let handshake = after_answer(identity.as_ref(), accepts_clear, &to.name, &answer);
        let Some(handshake) = handshake.map_err(PeerError::Refused)? else {
            return Ok(answer);
        };
        secure(socket, handshake, &to.name, |e| explain_dialling(e, to)).await?;
        if to.runs_repl_witness() {
            bytes.extend(Roster::line(Some(&Roster::of(&self.cx.config()))));
        }
        exchange(socket, bytes).await
    }

    /// Reads the hello of an incoming connection. If both nodes support TLS, switches to it and
    /// checks the sender's name against its certificate.
    pub(super) async fn accept_hello(&self, socket: &Socket) -> Result<Hello, PeerError> {
        let hello = Hello::decode(&read_hello(socket).await?)?;
        let Some(identity) = self.trust.identity() else {
            return Ok(hello);
        };
        if !hello.encrypts {
            return Ok(hello);
        }
        let answer = Hello {
            encrypts: true,
            ..self.hello(&self.cx.node().name, &hello.from)
        };
        socket.write_all(answer.encode().to_vec()).await?;
        let from = hello.from;
        let config = identity.server(socket.reached_at());
        let handshake = Handshake::server(config.map_err(PeerError::refused)?);
        let handshake = handshake.map_err(PeerError::refused)?;
        let certificate = secure(socket, handshake, &from, |e| explain_io(e, &from)).await?;
        let hello = Hello::decode(&read_hello(socket).await?)?;
        if certificate.is_some_and(|shown| Identity::is_node(&shown, &hello.from)) {
            return Ok(hello);
        }
        Err(PeerError::Refused(format!(
            "a peer claims to be \"{}\", but presents a certificate for another name",
            hello.from
        )))
    }

    /// Returns whether this node dials the peer and supports TLS, but the connection is in clear
    /// text.
    pub(super) fn could_encrypt(&self, peer: usize) -> bool {
        let is_clear = self.links[peer].is_encrypted() == Some(false);
        is_clear && self.dials(peer) && self.trust.identity().is_some()
    }

    /// Refuses a hello in clear text if this node requires TLS.
    pub(super) fn check_encryption(&self, socket: &Socket, hello: &Hello) -> Result<(), PeerError> {
        if socket.is_encrypted() || self.trust.accepts_clear() {
            return Ok(());
        }
        let (me, from) = (self.cx.node().name, hello.from.to_string());
        if Purpose::of(hello) != Purpose::Replication {
            // A query in clear text is answered, but has no effect.
            return Err(PeerError::Asked(Box::new(*hello)));
        }
        Err(PeerError::Refused(format!(
            "{me} accepts only encrypted connections: give {from} the secret of {me} (`replctl certs` shows how)"
        )))
    }
}

async fn exchange(socket: &Socket, hello: Vec<u8>) -> Result<Hello, PeerError> {
    socket.write_all(hello).await?;
    Ok(Hello::decode(&read_hello(socket).await?)?)
}

/// Runs the TLS handshake with a node, and returns that node's certificate.
async fn secure(
    socket: &Socket,
    handshake: Handshake,
    peer: &str,
    explain: impl FnOnce(&io::Error) -> Option<String>,
) -> Result<Option<rustls::pki_types::CertificateDer<'static>>, PeerError> {
    let secured = socket.secure(handshake).await;
    secured.map_err(|error| match explain(&error) {
        Some(why) => PeerError::Refused(why),
        None if error.kind() == io::ErrorKind::UnexpectedEof => PeerError::Refused(format!(
            "{peer} closed the connection during the TLS handshake: check its log"
        )),
        None => error.into(),
    })
}

pub(super) async fn read_hello(socket: &Socket) -> Result<[u8; HELLO_BYTES], PeerError> {
    let bytes = match socket.read_exact(HELLO_BYTES).await {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(PeerError::HungUp),
        other => other.map_err(Into::into),
    }?;
    bytes.try_into().map_err(|_| PeerError::HungUp)
}
