//! Loads operator-provided certificates from PEM files. Each error message includes the remedy.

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
use crate::host::small_file;

/// Warnings start this long, one month, before a certificate expires.
const WARN_BEFORE: Duration = Duration::from_secs(31 * 24 * 3600);

/// The expiry of a certificate that connections depend on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Expiry {
    /// The file with the certificate.
    pub file: PathBuf,
    /// The last second in which the certificate is valid.
    pub at: SystemTime,
}

impl Expiry {
    /// Returns a warning if the certificate has expired or expires within a month.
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

/// Formats the date of `time`, such as 2027-01-31.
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

/// An error in a certificate or key file. The message names the file.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// The file cannot be read.
    #[error("{}: cannot be read: {source}", file.display())]
    Read {
        /// The file.
        file: PathBuf,
        /// The I/O error.
        source: std::io::Error,
    },
    /// The file is in DER form instead of PEM.
    #[error("{0}: is in binary form (DER), but must be PEM; convert it with openssl {command} -inform der -in {0} -out {0}.pem", file.display())]
    Der {
        /// The file.
        file: PathBuf,
        /// The openssl subcommand that converts this kind of file.
        command: &'static str,
    },
    /// The key is protected by a password.
    #[error("{0}: the key is encrypted, and repld cannot ask for a password; decrypt it with openssl pkey -in {0} -out NEW", file.display())]
    Encrypted {
        /// The file.
        file: PathBuf,
    },
    /// The file lacks the expected PEM section.
    #[error("{}: has no {what} in PEM form (-----BEGIN {begin}-----)", file.display())]
    None {
        /// The file.
        file: PathBuf,
        /// The expected content: `certificate` or `private key`.
        what: &'static str,
        /// The label of the expected `BEGIN` line.
        begin: &'static str,
    },
    /// A certificate or key is damaged, or of an unsupported type.
    #[error("{}: {problem}", file.display())]
    Bad {
        /// The file.
        file: PathBuf,
        /// A description of the problem.
        problem: String,
    },
    /// The key does not match the certificate.
    #[error("{}: is not the key of the certificate in {}: set cert and key to a matching pair", key.display(), cert.display())]
    OtherKey {
        /// The file with the key.
        key: PathBuf,
        /// The file with the certificate.
        cert: PathBuf,
    },
}

/// A node's certificate and key, and the authorities that it trusts.
#[derive(Debug)]
pub struct Loaded {
    /// The trusted authorities.
    pub authorities: Vec<CertificateDer<'static>>,
    /// The certificate chain that the node presents, with its key.
    pub own: Arc<CertifiedKey>,
    /// The earlier of the expiry of the node's chain and the expiry of the last authority.
    pub expires: Option<Expiry>,
}

/// Loads a node's certificate, key and authorities.
///
/// # Errors
/// Names the first file that cannot be used, and its problem.
pub fn load(files: &TlsFiles, provider: &CryptoProvider) -> Result<Loaded, FileError> {
    let authorities = certificates(&files.ca)?;
    let own = own(&files.cert, &files.key, provider)?;
    // An expired authority does not matter while another one is valid.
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

/// Loads a certificate chain and its key, and checks that they match.
///
/// # Errors
/// Names the file that cannot be used, and its problem.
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

/// Returns the fingerprint of an authority's certificate, which operators compare between hosts.
pub fn fingerprint_of(certificate: &CertificateDer<'_>) -> Option<String> {
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
    Some(fingerprint(certificate.public_key().raw))
}

/// Loads all certificates of a PEM file.
///
/// # Errors
/// Fails if the file is unreadable, is damaged or has no certificate.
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

/// Returns the earliest expiry among the certificates of a file.
///
/// # Errors
/// Fails like [`certificates`].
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

/// Reads a PEM file, and removes indentation and quotes left by copy and paste.
pub fn read(file: &Path, command: &'static str) -> Result<Vec<u8>, FileError> {
    let bytes = small_file::read(file).map_err(|source| FileError::Read {
        file: file.to_owned(),
        source,
    })?;
    // DER starts with an ASN.1 SEQUENCE tag and a long-form length. No text starts with these
    // bytes.
    if let [0x30, 0x80..=0xff, ..] = bytes.as_slice() {
        let file = file.to_owned();
        return Err(FileError::Der { file, command });
    }
    let text = decode(&bytes).map_err(|cause| FileError::Read {
        file: file.to_owned(),
        source: std::io::Error::other(format!("it {cause}; save it as PEM text in UTF-8")),
    })?;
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

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    use super::*;
    use crate::fixtures::Site;
    use crate::tls::identity::provider;

    /// Writes a chain and authorities whose certificates end on the first day of these years.
    fn files(site: &Site, chain: &[i32], authorities: &[i32]) -> TlsFiles {
        let pair = KeyPair::generate().unwrap();
        let pem = |year: &i32| {
            let mut params = CertificateParams::new(["a".to_owned()]).unwrap();
            params.not_after = date_time_ymd(*year, 1, 1);
            params.self_signed(&pair).unwrap().pem()
        };
        let [ca, cert, key] = ["ca", "cert", "key"].map(|name| site.path(name));
        std::fs::write(&ca, String::from_iter(authorities.iter().map(pem))).unwrap();
        std::fs::write(&cert, String::from_iter(chain.iter().map(pem))).unwrap();
        std::fs::write(&key, pair.serialize_pem()).unwrap();
        TlsFiles { ca, cert, key }
    }

    #[test]
    fn a_chain_ends_with_its_first_certificate_to_expire_and_authorities_with_their_last() {
        let site = Site::new("a");
        for (chain, authorities, file, day) in [
            ([2040, 2035, 2045], [2048, 2048, 2048], "cert", "2035-01-01"),
            ([2040, 2041, 2042], [2030, 2048, 2035], "cert", "2040-01-01"),
            ([2040, 2041, 2042], [2030, 2035, 2032], "ca", "2035-01-01"),
        ] {
            let loaded = load(&files(&site, &chain, &authorities), &provider());
            let expiry = loaded.unwrap().expires.unwrap();
            assert_eq!(
                (expiry.file, date(expiry.at)),
                (site.path(file), day.to_owned())
            );
        }
        let chain = files(&site, &[2040, 2035, 2045], &[]).cert;
        assert_eq!(date(ends(&chain).unwrap().unwrap()), "2035-01-01");
    }

    #[test]
    fn the_warning_begins_31_days_before_the_end_and_counts_whole_days() {
        const DAY: u64 = 86_400;
        let at = UNIX_EPOCH + Duration::from_secs(100 * DAY);
        let expiry = Expiry {
            file: "a.pem".into(),
            at,
        };
        let warning = |left| expiry.warning(at - Duration::from_secs(left));
        assert_eq!(warning(31 * DAY), None);
        for (left, words) in [
            (31 * DAY - 1, "in 30 days"),
            (1, "in 0 days"),
            (0, "expired on 1970-04-11"),
        ] {
            assert!(warning(left).unwrap().contains(words), "{words}");
        }
    }

    #[test]
    fn a_damaged_certificate_is_refused_after_an_intact_one() {
        let site = Site::new("a");
        let file = files(&site, &[2040], &[]).cert;
        let intact = std::fs::read_to_string(&file).unwrap();
        let damaged = "-----BEGIN CERTIFICATE-----\nMAA=\n-----END CERTIFICATE-----\n";
        std::fs::write(&file, intact + damaged).unwrap();
        assert!(matches!(certificates(&file), Err(FileError::Bad { .. })));
    }

    #[test]
    fn a_key_with_a_password_is_recognized_in_the_older_format_too() {
        let site = Site::new("a");
        std::fs::write(site.path("key"), "Proc-Type: 4,ENCRYPTED\n").unwrap();
        assert!(matches!(
            private_key(&site.path("key")),
            Err(FileError::Encrypted { .. })
        ));
    }

    #[test]
    fn text_that_begins_with_a_zero_is_not_der_and_loses_both_kinds_of_quotes() {
        let site = Site::new("a");
        std::fs::write(site.path("pem"), "0: a\n 'b' \n\"c\"").unwrap();
        assert_eq!(read(&site.path("pem"), "x509").unwrap(), b"0: a\nb\nc\n");
    }
}
