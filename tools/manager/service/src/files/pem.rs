//! Reads certificates and keys. rustls refuses X.509 version 1, which OpenSSL 3.0 makes when it is
//! given no extensions, so it reads only the keys.

use tokio_rustls::rustls::crypto::ring::sign::any_supported_type;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

const WARNING_SECONDS_MAX: i64 = 14 * 24 * 3600;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct PublicKey(Vec<u8>);

impl PublicKey {
    /// Returns the public half of the first private key in a file.
    pub(super) fn of_private(pem: &[u8]) -> Option<Self> {
        let key = any_supported_type(&PrivateKeyDer::from_pem_slice(pem).ok()?).ok()?;
        Some(Self(key.public_key()?.to_vec()))
    }
}

pub(super) struct Certificate {
    pub(super) key: PublicKey,
    start_unix_s: i64,
    pub(super) end_unix_s: i64,
}

impl Certificate {
    pub(super) fn first_in(pem: &[u8]) -> Option<Self> {
        let der = CertificateDer::from_pem_slice(pem).ok()?;
        let (_, parsed) = x509_parser::parse_x509_certificate(&der).ok()?;
        Some(Self {
            key: PublicKey(parsed.public_key().raw.to_vec()),
            start_unix_s: parsed.validity().not_before.timestamp(),
            end_unix_s: parsed.validity().not_after.timestamp(),
        })
    }

    /// Whether less than two weeks are left, and less than a quarter of the lifetime.
    pub(super) fn nears_end(&self, now_unix_s: i64) -> bool {
        let quarter_s = (self.end_unix_s - self.start_unix_s) / 4;
        self.end_unix_s - now_unix_s < quarter_s.min(WARNING_SECONDS_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_lived_certificate_nears_its_end_later() {
        for (days, age_days, is_near) in
            [(90, 75, false), (90, 77, true), (6, 4, false), (6, 5, true)]
        {
            let certificate = Certificate {
                key: PublicKey(Vec::new()),
                start_unix_s: 0,
                end_unix_s: days * 86400,
            };
            assert_eq!(certificate.nears_end(age_days * 86400), is_near);
        }
    }
}
