//! Certificates of one's own: PEM files, and what is wrong with them in words that say what to type.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;
use x509_parser::time::ASN1Time;

use super::authority::fingerprint;
use crate::config::{TlsFiles, decode};

/// What a person calls a month: for so long it is warned before something ends.
const WARN_BEFORE: Duration = Duration::from_secs(31 * 24 * 3600);

/// When something ends without which connections are refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Expiry {
    /// The file with the certificate.
    pub file: PathBuf,
    /// The last second in which it counts.
    pub at: SystemTime,
}

impl Expiry {
    /// What is to be said about it now, if it is near or over.
    pub fn warning(&self, now: SystemTime) -> Option<String> {
        let (file, day) = (self.file.display(), date(self.at));
        let left = self.at.duration_since(now).unwrap_or_default();
        if left.is_zero() {
            return Some(format!(
                "the certificate in {file} expired on {day}, so new connections fail; replace the file and run `replctl adjust`, or correct this host's clock if it is wrong"
            ));
        }
        let days = left.as_secs() / (24 * 3600);
        (left < WARN_BEFORE).then(|| {
            format!(
                "the certificate in {file} expires on {day}, in {days} days: replace the file and run `replctl adjust`"
            )
        })
    }
}

/// A day, as 2027-01-31.
pub fn date(time: SystemTime) -> String {
    let seconds = time
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_secs();
    let time = i64::try_from(seconds).ok();
    let time = time.and_then(|seconds| ASN1Time::from_timestamp(seconds).ok());
    time.map_or_else(
        || "an invalid date".to_owned(),
        |time| time.to_datetime().date().to_string(),
    )
}

/// Why a file can not be used. Its text names the file.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FileError {
    /// It can not be read.
    #[error("{}: cannot be read: {source}", file.display())]
    Read {
        /// The file.
        file: PathBuf,
        /// What the system said.
        source: std::io::Error,
    },
    /// It is no PEM file.
    #[error("{0}: is in binary form (DER), but must be PEM; convert it with openssl {command} -inform der -in {0} -out {0}.pem", file.display())]
    Der {
        /// The file.
        file: PathBuf,
        /// What openssl calls its kind.
        command: &'static str,
    },
    /// A key with a password.
    #[error("{0}: the key is encrypted, and repld cannot ask for a password; decrypt it with openssl pkey -in {0} -out NEW", file.display())]
    Encrypted {
        /// The file.
        file: PathBuf,
    },
    /// Something else than what it has to have.
    #[error("{}: has no {what} in PEM form (-----BEGIN {begin}-----)", file.display())]
    None {
        /// The file.
        file: PathBuf,
        /// What it has to have.
        what: &'static str,
        /// How that begins.
        begin: &'static str,
    },
    /// A certificate or key that is damaged, or of a kind that is not supported.
    #[error("{}: {problem}", file.display())]
    Bad {
        /// The file.
        file: PathBuf,
        /// What is wrong.
        problem: String,
    },
    /// A key of another certificate.
    #[error("{}: is not the key of the certificate in {}: set cert and key to a matching pair", key.display(), cert.display())]
    OtherKey {
        /// The file with the key.
        key: PathBuf,
        /// The file with the certificate.
        cert: PathBuf,
    },
}

/// The certificate of a node with its key, and the authorities that are believed.
#[derive(Debug)]
pub struct Loaded {
    /// The authorities.
    pub authorities: Vec<CertificateDer<'static>>,
    /// What the node shows.
    pub own: Arc<CertifiedKey>,
    /// What ends first.
    pub expires: Option<Expiry>,
}

/// Reads the files of a node.
///
/// # Errors
/// What is wrong with which of them.
pub fn load(files: &TlsFiles, provider: &CryptoProvider) -> Result<Loaded, FileError> {
    let authorities = certificates(&files.ca)?;
    let own = own(&files.cert, &files.key, provider)?;
    // An authority that ended is no matter as long as another one is there.
    let ends = [
        (&files.cert, own.cert.iter().filter_map(end).min()),
        (&files.ca, authorities.iter().filter_map(end).max()),
    ];
    let ends = ends.into_iter().filter_map(|(file, at)| {
        let file = file.clone();
        at.map(|at| Expiry { file, at })
    });
    Ok(Loaded {
        expires: ends.min_by_key(|expiry| expiry.at),
        authorities,
        own: Arc::new(own),
    })
}

/// Reads a certificate with its key.
///
/// # Errors
/// What is wrong with which file.
pub fn own(cert: &Path, key: &Path, provider: &CryptoProvider) -> Result<CertifiedKey, FileError> {
    let chain = certificates(cert)?;
    let signing = provider.key_provider.load_private_key(private_key(key)?);
    let signing = signing.map_err(|error| FileError::Bad {
        file: key.to_owned(),
        problem: format!(
            "the key is damaged or of an unsupported type ({error}): use ECDSA P-256 or P-384, Ed25519 or RSA"
        ),
    })?;
    let own = CertifiedKey::new(chain, signing);
    own.keys_match().map_err(|error| match error {
        rustls::Error::InconsistentKeys(_) => FileError::OtherKey {
            key: key.to_owned(),
            cert: cert.to_owned(),
        },
        error => FileError::Bad {
            file: cert.to_owned(),
            problem: format!("the certificate is damaged: {error}"),
        },
    })?;
    Ok(own)
}

/// What two hosts compare to see whether they have the same authority.
pub fn fingerprint_of(certificate: &CertificateDer<'_>) -> Option<String> {
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
    Some(fingerprint(certificate.public_key().raw))
}

/// The certificates of a file; at least one.
///
/// # Errors
/// What is wrong with the file.
pub fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, FileError> {
    let bytes = read(file, "x509")?;
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&bytes).collect();
    let found = found.map_err(|error| FileError::Bad {
        file: file.to_owned(),
        problem: match error {
            pem::Error::MissingSectionEnd { .. } | pem::Error::IllegalSectionStart { .. } => {
                "is damaged: it needs -----BEGIN CERTIFICATE----- and -----END CERTIFICATE-----, each on its own line".to_owned()
            }
            error => format!("is damaged ({error}): copy it again"),
        },
    })?;
    for certificate in &found {
        if let Err(error) = X509Certificate::from_der(certificate) {
            let (file, problem) = (
                file.to_owned(),
                format!("has a damaged certificate ({error}): copy it again"),
            );
            return Err(FileError::Bad { file, problem });
        }
    }
    if found.is_empty() {
        return Err(FileError::None {
            file: file.to_owned(),
            what: "certificate",
            begin: "CERTIFICATE",
        });
    }
    Ok(found)
}

/// When the first certificate of a file ends.
///
/// # Errors
/// What is wrong with the file.
pub fn ends(file: &Path) -> Result<Option<SystemTime>, FileError> {
    Ok(certificates(file)?.iter().filter_map(end).min())
}

fn private_key(file: &Path) -> Result<PrivateKeyDer<'static>, FileError> {
    let bytes = read(file, "pkey")?;
    let text = String::from_utf8_lossy(&bytes);
    if text.contains("BEGIN ENCRYPTED PRIVATE KEY") || text.contains("Proc-Type: 4,ENCRYPTED") {
        let file = file.to_owned();
        return Err(FileError::Encrypted { file });
    }
    PrivateKeyDer::from_pem_slice(&bytes).map_err(|_| FileError::None {
        file: file.to_owned(),
        what: "private key",
        begin: "PRIVATE KEY",
    })
}

/// The text of a PEM file, however an editor saved it, without what came with it where it was copied from.
fn read(file: &Path, command: &'static str) -> Result<Vec<u8>, FileError> {
    let bytes = std::fs::read(file).map_err(|source| FileError::Read {
        file: file.to_owned(),
        source,
    })?;
    // A sequence, as all of them are: no text begins so.
    if let [0x30, 0x80..=0xff, ..] = bytes.as_slice() {
        let file = file.to_owned();
        return Err(FileError::Der { file, command });
    }
    let text = decode(&bytes).unwrap_or_default();
    let around = |c: char| c.is_whitespace() || c == '"' || c == '\'';
    let lines = text.lines().map(|line| line.trim_matches(around));
    Ok(lines
        .flat_map(|line| [line, "\n"])
        .collect::<String>()
        .into())
}

fn end(certificate: &CertificateDer<'_>) -> Option<SystemTime> {
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
    let seconds = certificate.validity().not_after.timestamp();
    Some(UNIX_EPOCH + Duration::from_secs(u64::try_from(seconds).ok()?))
}
