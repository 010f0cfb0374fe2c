//! Reads the certificate that another program presents on a TLS port. The connection carries no
//! data, so nothing is verified.

use std::io::{self, Read};
use std::net::{Shutdown, TcpStream};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, ClientConnection, DigitallySignedStruct, SignatureScheme};
use serde::{Deserialize, Serialize};
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;

use super::identity::provider;

const TIMEOUT: Duration = Duration::from_secs(3);
/// How long the server may take to close the connection.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(200);
const SUBJECT_CHARS_MAX: usize = 80;

/// The facts of a server's own certificate. All times are Unix times.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificate {
    /// The subject, such as `CN=pbx.example`. It can be empty.
    pub subject: String,
    /// Whether the subject is also the issuer.
    pub is_self_signed: bool,
    /// The start of the validity.
    pub begins_at: u64,
    /// The end of the validity.
    pub ends_at: u64,
    /// When the server presented the certificate.
    pub read_at: u64,
}

/// The way to end a connection. A server may log one of them as an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Closing {
    /// With the alert `close_notify`, as TLS demands.
    Alert,
    /// With only a TCP FIN.
    Fin,
}

impl Certificate {
    /// Runs a handshake on a new connection. A server that demands a client's certificate presents
    /// its own one first, so that failure does not count.
    ///
    /// # Errors
    /// Fails if the server presents no certificate with TLS 1.2 or 1.3.
    pub fn read(stream: TcpStream, closing: Closing) -> io::Result<Self> {
        let recorder = Arc::new(Recorder::default());
        let ended = handshake(stream, closing, Arc::clone(&recorder));
        let unreadable = || io::Error::other("the certificate is malformed");
        let found = recorder.0.get().cloned();
        found.ok_or_else(|| ended.err().unwrap_or_else(unreadable))
    }
}

fn handshake(mut stream: TcpStream, closing: Closing, recorder: Arc<Recorder>) -> io::Result<()> {
    let provider = CryptoProvider {
        cipher_suites: rustls::crypto::ring::DEFAULT_CIPHER_SUITES.to_vec(),
        ..provider()
    };
    let config = ClientConfig::builder_with_provider(Arc::new(provider))
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(recorder)
        .with_no_client_auth();
    let (name, began) = (stream.peer_addr()?.ip().into(), Instant::now());
    let mut client = ClientConnection::new(Arc::new(config), name).map_err(io::Error::other)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    while client.is_handshaking() || client.wants_write() {
        if began.elapsed() > TIMEOUT {
            return Err(io::ErrorKind::TimedOut.into());
        } else if client.wants_write() {
            client.write_tls(&mut stream)?;
        } else if client.read_tls(&mut stream)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        client.process_new_packets().map_err(io::Error::other)?;
    }
    if closing == Closing::Alert {
        client.send_close_notify();
        client.write_tls(&mut stream)?;
    }
    stream.shutdown(Shutdown::Write)?;
    // Unread bytes would cause a reset.
    stream.set_read_timeout(Some(CLOSE_TIMEOUT))?;
    while began.elapsed() < TIMEOUT && stream.read(&mut [0; 4096])? > 0 {}
    Ok(())
}

#[derive(Debug, Default)]
struct Recorder(OnceLock<Certificate>);

impl ServerCertVerifier for Recorder {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if let Ok((_, own)) = X509Certificate::from_der(own) {
            let (subject, validity) = (own.subject().to_string(), own.validity());
            self.0.get_or_init(|| Certificate {
                subject: subject.chars().take(SUBJECT_CHARS_MAX).collect(),
                is_self_signed: own.subject() == own.issuer(),
                begins_at: validity.not_before.timestamp().try_into().unwrap_or(0),
                ends_at: validity.not_after.timestamp().try_into().unwrap_or(0),
                read_at: now.as_secs(),
            });
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let algorithms = provider().signature_verification_algorithms;
        algorithms.supported_schemes()
    }
}
