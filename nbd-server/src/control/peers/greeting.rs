//! The first words on a connection between nodes, and its encryption ([`crate::tls::agreement`]).

use super::*;
use crate::tls::agreement::after_answer;
use crate::tls::identity::Identity;
use crate::tls::{Handshake, explain_io};

impl Shared {
    /// Says a hello to a node, encrypted if both can, and reads its answer.
    pub(super) async fn greet(
        &self,
        socket: &Socket,
        to: &str,
        hello: Hello,
    ) -> Result<Hello, PeerError> {
        let identity = self.identity();
        let hello = Hello {
            encrypts: identity.is_some(),
            ..hello
        };
        let answer = exchange(socket, &hello).await?;
        let handshake = after_answer(identity.as_ref(), self.accepts_clear(), to, &answer);
        match handshake.map_err(PeerError::Refused)? {
            None => Ok(answer),
            Some(handshake) => {
                secure(socket, handshake, to).await?;
                exchange(socket, &hello).await
            }
        }
    }

    /// The first hello on a connection that came in, from whom it says if both can encrypt.
    pub(super) async fn listen_to(&self, socket: &Socket) -> Result<Hello, PeerError> {
        let hello = Hello::decode(&read_hello(socket).await?)?;
        let Some(identity) = self.identity() else {
            return Ok(hello);
        };
        if !hello.encrypts {
            return Ok(hello);
        }
        let answer = Hello {
            encrypts: true,
            ..self.hello(&self.node().name, &hello.from)
        };
        socket.write_all(answer.encode().to_vec()).await?;
        let from = hello.from;
        let config = identity.server(socket.reached_at());
        let handshake = Handshake::server(config.map_err(PeerError::refused)?);
        let handshake = handshake.map_err(PeerError::refused)?;
        let certificate = secure(socket, handshake, &from).await?;
        let hello = Hello::decode(&read_hello(socket).await?)?;
        if certificate.is_some_and(|shown| Identity::is_node(&shown, &hello.from)) {
            return Ok(hello);
        }
        Err(PeerError::Refused(format!(
            "a peer claims to be \"{}\", but presents a certificate for another name",
            hello.from
        )))
    }

    /// Whether the connection to a peer that this node dials is in the clear, and would not be if the peer could.
    pub(super) fn could_encrypt(&self, peer: usize) -> bool {
        let is_clear = self.links[peer].is_encrypted() == Some(false);
        is_clear && self.dials(peer) && self.identity().is_some()
    }

    /// Whether what was said on a connection counts although it is not encrypted.
    pub(super) fn believes(&self, socket: &Socket, hello: &Hello) -> Result<(), PeerError> {
        if socket.is_encrypted() || self.accepts_clear() {
            return Ok(());
        }
        let (me, from) = (self.node().name, hello.from.to_string());
        if let Some(why) = hello.refusal {
            // It is answered, and that is all.
            let why = why.to_string();
            return Err(PeerError::Asked { from, why });
        }
        Err(PeerError::Refused(format!(
            "{me} accepts only encrypted connections: give {from} the secret of {me} (`replctl certs` shows how)"
        )))
    }
}

async fn exchange(socket: &Socket, hello: &Hello) -> Result<Hello, PeerError> {
    socket.write_all(hello.encode().to_vec()).await?;
    Ok(Hello::decode(&read_hello(socket).await?)?)
}

/// Encrypts a connection with a node. The certificate that it shows.
async fn secure(
    socket: &Socket,
    handshake: Handshake,
    peer: &str,
) -> Result<Option<rustls::pki_types::CertificateDer<'static>>, PeerError> {
    let secured = socket.secure(handshake).await;
    secured.map_err(|error| match explain_io(&error, peer) {
        Some(why) => PeerError::Refused(why),
        None if error.kind() == io::ErrorKind::UnexpectedEof => PeerError::Refused(format!(
            "{peer} closed the connection during the TLS handshake: check its log"
        )),
        None => error.into(),
    })
}
