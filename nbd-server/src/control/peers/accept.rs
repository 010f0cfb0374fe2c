//! Answers the connections that arrive at the replication address.

use data_path::channel::Stream;
use repl_cluster::host::waiting::Ticket;
use tokio::time::timeout;

use super::connect::deadline;
use super::quality::BURST_TIMEOUT;
use super::*;

/// A program on another node whose status query was accepted. It speaks the admin protocol next.
pub(crate) struct StatusReader {
    pub(crate) socket: Socket,
    /// The connection can be evicted until its first request.
    pub(crate) ticket: Ticket,
    /// The name of the node on whose host the program runs.
    pub(crate) from: String,
}

impl Peers {
    /// Answers the hello of a new connection. Returns the connection if it asks for the status.
    pub(crate) async fn accept(&self, stream: Stream) -> Option<StatusReader> {
        if self.cx.is_stopping() {
            return None;
        }
        let (ticket, arrived_at) = (self.unidentified.enter(), Instant::now());
        let mut sender = None;
        let greeted = deadline(self, async {
            let socket = Socket::new(stream)?;
            let hello = self.accept_hello(&socket).await;
            let hello =
                hello.and_then(|hello| self.check_encryption(&socket, &hello).map(|()| hello));
            let answer = match hello {
                // A status query is answered even if this node is StandAlone or the configs differ.
                Ok(hello) if Purpose::of(&hello) == Purpose::Query(Query::Status) => {
                    let answer = self.hello(&self.cx.node().name, &hello.from);
                    socket.write_all(answer.encode().to_vec()).await?;
                    return Ok((None, socket, hello));
                }
                Ok(hello) => self.validate_hello(&hello, &mut sender),
                Err(error) => Err(error),
            };
            if let (Err(PeerError::Asked(hello)), Some(peer)) = (&answer, sender)
                && Purpose::of(hello) == Purpose::Query(Query::Burst)
            {
                // The sender judges a burst that fails.
                let _ = timeout(BURST_TIMEOUT, self.answer_burst(peer, &socket)).await;
                return Err(PeerError::Asked(hello.clone()));
            }
            match answer {
                Ok((peer, theirs)) => {
                    let hello = self.hello(&self.cx.node().name, &self.name_at(peer));
                    socket.write_all(hello.encode().to_vec()).await?;
                    Ok((Some(peer), socket, theirs))
                }
                Err(error) => {
                    let to = sender.map_or_else(String::new, |peer| self.name_at(peer));
                    let mut refusal = self
                        .hello(&self.cx.node().name, &to)
                        .refuse(&error.to_string());
                    if matches!(error, PeerError::Asked(_)) {
                        refusal.nodes = self.cx.config().node_list();
                    }
                    let bytes = match &error {
                        PeerError::Asked(hello)
                            if Purpose::of(hello) == Purpose::Query(Query::Mtu) =>
                        {
                            super::path_probes::answer_bytes(&socket, &refusal).await?
                        }
                        _ => refusal.encode().to_vec(),
                    };
                    socket.write_all(bytes).await?;
                    Err(error)
                }
            }
        });
        let done = tokio::select! {
            done = greeted => done,
            () = ticket.evicted() => return None,
        };
        let done = match done {
            Ok((None, socket, hello)) => {
                let admitted = self.trust.admit(&socket, Party::Watcher);
                admitted.map_err(|why| self.log_refusal(why)).ok()?;
                // `accept_hello` has checked the name against the certificate, as it does for a
                // peer.
                let from = hello.from.to_string();
                return Some(StatusReader {
                    socket,
                    ticket,
                    from,
                });
            }
            // The peer has given this attempt up, and a path that has returned delivers it late.
            Ok((Some(peer), ..)) if self.links[peer].accepted_at.get() > Some(arrived_at) => {
                return None;
            }
            Ok((Some(peer), socket, hello)) => {
                self.links[peer].accepted_at.set(Some(arrived_at));
                self.hand_over(peer, socket, &hello, None)
            }
            Err(error) => Err(error),
        };
        match (done, sender) {
            (Ok(()), _) => {}
            (Err(PeerError::Asked(hello)), peer) => {
                let (from, why) = (hello.from, hello.refusal.unwrap_or_default());
                if let Some(peer) = peer {
                    self.links[peer].incoming_error.replace(None);
                }
                // These queries are automatic and frequent.
                if let Purpose::Query(Query::Mtu | Query::Config | Query::Burst) =
                    Purpose::of(&hello)
                {
                    tracing::debug!("query from {from}: {why}");
                } else {
                    tracing::info!("{from} says: {why}");
                }
            }
            // The dial task owns the reason for this peer, and appends this error to it.
            (Err(error), Some(peer)) if !self.links[peer].up.get() && self.dials(peer) => {
                self.links[peer]
                    .incoming_error
                    .replace(Some(error.to_string()));
            }
            (Err(error), Some(peer)) if !self.links[peer].up.get() => {
                self.set_reason(peer, Some(error.to_string()));
            }
            (Err(error), _) => self.log_refusal(error.to_string()),
        }
        None
    }

    /// Validates an incoming hello, and returns the peer that sent it. Sets `sender` as soon as the
    /// peer is identified, even if the hello is then refused.
    pub(super) fn validate_hello(
        &self,
        hello: &Hello,
        sender: &mut Option<usize>,
    ) -> Result<(usize, Hello), PeerError> {
        let config = self.cx.config();
        let (from, me) = (hello.from.as_str(), &config.nodes[self.cx.me].name);
        if hello.resource.as_str() == config.resource {
            let mut peers = config.peers_of(self.cx.me).into_iter();
            *sender = peers.find(|peer| config.nodes[*peer].name == from);
        }
        // Check the resource, the receiver and the config first: a mismatch there explains an
        // unknown sender.
        let plain = Hello {
            refusal: None,
            ..*hello
        };
        plain.check(&self.expected(from, me))?;
        let Some(peer) = *sender else {
            let text = format!(
                "the config of {me} has no other node \"{from}\"; use the same file on all nodes"
            );
            return Err(PeerError::Refused(text));
        };
        let purpose = Purpose::of(hello);
        if self.dials(peer) && purpose == Purpose::Replication {
            let text = format!(
                "{me} should connect to {from}, not the reverse; run the same version on all nodes"
            );
            return Err(PeerError::Refused(text));
        }
        if !self.links[peer].wanted.get() {
            let text =
                format!("{me} is disconnected from {from}; run replctl connect {from} on {me}");
            return Err(PeerError::Refused(text));
        }
        self.refuse_if_failed()?;
        if purpose != Purpose::Replication {
            self.update_from_hello(peer, hello);
            if let Purpose::Query(Query::TermEnded(epoch)) = purpose {
                self.term_ended(peer, epoch);
            }
            return Err(PeerError::Asked(Box::new(*hello)));
        }
        Ok((peer, *hello))
    }
}
