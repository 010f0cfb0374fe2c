//! An enrolment: everything that the witness needs to serve one cluster. `replctl certs witness`
//! prints it, and the witness keeps it as a file. It opens no connection to a data node.

use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};

use super::request::WitnessRequest;
use super::trust::{Credential, Trust};
use crate::admin::client::Client;
use crate::admin::protocol::Response;
use crate::admin::roster::Roster;
use crate::config::{Config, Node, decode, is_name};
use crate::tls::authority::{Authority, Validity, new_key};
use crate::tls::files;
use crate::tls::identity::{CLOCKS_DIFFER, replctl, secrets};

/// The size limit of an enrolment. One with two secrets has 3 KiB.
pub const BYTES_MAX: usize = 24 << 10;

const LABEL_CHARS_MAX: usize = 100;

/// Certificates from a secret do not expire in practice: `certs roll` replaces them.
const LIFETIME: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

const HEADING: &str = "# An enrolment for repl-witness. It has a private key: keep it secret.\n";

/// A cluster's nodes and authorities, and the witness's key and certificates.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Enrolment {
    pub resource: String,
    /// The witness's name in the cluster.
    pub node: String,
    /// The text by which the witness's operator knows the cluster.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub label: String,
    /// The witness's private key, in PEM form.
    pub key: String,
    pub roster: Roster,
    /// One entry for each authority of the cluster, the newest last.
    #[serde(rename = "credential")]
    pub credentials: Vec<Credential>,
}

impl Enrolment {
    /// Creates the enrolment of `witness` on the host of `me`: from the certificate files of
    /// `[tls]` if there are any, and otherwise from the secrets.
    ///
    /// # Errors
    /// Names the file that is missing or unusable, and the remedy.
    pub fn issue(config: &Config, me: &Node, witness: &Node) -> Result<Self, String> {
        let (key, credentials) = match config.tls.files(&witness.name) {
            Some(_) => from_files(config, witness)?,
            None => from_secrets(config, me, witness)?,
        };
        let enrolment = |credentials| Self {
            resource: config.resource.clone(),
            node: witness.name.clone(),
            label: String::new(),
            key: key.clone(),
            roster: Roster::of(config),
            credentials,
        };
        // A `ca` file may hold authorities that have not signed the witness's certificate.
        let (mut usable, mut error) = (Vec::new(), String::new());
        for credential in credentials {
            match enrolment(vec![credential.clone()]).check() {
                Ok(_) => usable.push(credential),
                Err(why) => error = why,
            }
        }
        if usable.is_empty() {
            return Err(error);
        }
        Ok(enrolment(usable))
    }

    /// Returns the text of the file.
    #[must_use]
    pub fn text(&self) -> String {
        HEADING.to_owned() + &toml::to_string(self).expect("all fields are TOML values")
    }

    /// Parses the bytes of a file.
    pub fn parse(bytes: &[u8]) -> Result<Self, String> {
        let cause = if bytes.len() > BYTES_MAX {
            format!("it is larger than {} KiB", BYTES_MAX >> 10)
        } else {
            match decode(bytes) {
                Err(cause) => format!("it {cause}"),
                Ok(text) if text.trim().is_empty() => "it is empty".to_owned(),
                // Only the error's first line is shown, because the others may quote the key.
                Ok(text) => match toml::from_str(&text) {
                    Ok(enrolment) => return Ok(enrolment),
                    Err(error) => error.message().lines().take(1).collect(),
                },
            }
        };
        Err(format!(
            "that is no enrolment ({cause}): use the unchanged output of `replctl certs witness`"
        ))
    }

    /// Checks the names and the certificates, and returns the TLS settings.
    pub fn check(&self) -> Result<Trust, String> {
        if !is_name(&self.resource) {
            return Err("the enrolment has an invalid resource name".to_owned());
        }
        if self.label.chars().count() > LABEL_CHARS_MAX || self.label.contains(char::is_control) {
            return Err(format!(
                "a label is one line of at most {LABEL_CHARS_MAX} characters"
            ));
        }
        self.roster.check(&self.node)?;
        Trust::new(&self.node, &self.key, &self.credentials)
    }
}

impl std::fmt::Debug for Enrolment {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Enrolment({} of {})", self.node, self.resource)
    }
}

fn from_secrets(
    config: &Config,
    me: &Node,
    witness: &Node,
) -> Result<(String, Vec<Credential>), String> {
    let secrets = secrets(config, me).map_err(|error| error.to_string())?;
    let secrets = secrets.ok_or_else(|| {
        let replctl = replctl(config);
        format!("repl-witness needs encryption, and there is no secret: run `{replctl} certs new`")
    })?;
    let now = SystemTime::now();
    let validity = Validity {
        to: now + LIFETIME,
        ..Validity::around(now, CLOCKS_DIFFER)
    };
    let issue = || {
        let key = new_key()?;
        let mut credentials = Vec::new();
        for secret in &secrets {
            let authority = Authority::of(secret)?;
            credentials.push(Credential {
                certificate: authority.server(&witness.name, &key, validity)?.pem(),
                authority: authority.pem().to_owned(),
            });
        }
        Ok((key.serialize_pem(), credentials))
    };
    issue().map_err(|error: rcgen::Error| format!("cannot create a certificate: {error}"))
}

fn from_files(config: &Config, witness: &Node) -> Result<(String, Vec<Credential>), String> {
    let paths = config
        .tls
        .files(&witness.name)
        .ok_or("[tls] names no files")?;
    let read = |path| {
        let bytes = files::read(path, "x509").map_err(|error| {
            format!(
                "{error}; run this on a host that has the files of {}",
                witness.name
            )
        })?;
        Ok::<_, String>(String::from_utf8_lossy(&bytes).into_owned())
    };
    let (key, certificate) = (read(&paths.key)?, read(&paths.cert)?);
    let credentials = read(&paths.ca)?;
    let credentials = credentials.split_inclusive("-----END CERTIFICATE-----\n");
    let credentials = credentials.filter(|pem| pem.contains("-----BEGIN CERTIFICATE"));
    let credentials: Vec<_> = credentials
        .map(|authority| Credential {
            authority: authority.to_owned(),
            certificate: certificate.clone(),
        })
        .collect();
    if credentials.is_empty() {
        return Err(format!("{} has no certificate", paths.ca.display()));
    }
    Ok((key, credentials))
}

/// Replaces the certificates and authorities of a running witness with those of `enrolment`. The
/// connection uses the credentials of `config`, of which the witness must already trust one.
///
/// # Errors
/// Returns why the witness was not reached, or why it refused.
pub fn renew(
    config: &Config,
    me: &Node,
    witness: &Node,
    enrolment: &Enrolment,
) -> Result<(), String> {
    let request = WitnessRequest::Renew {
        enrolment: enrolment.text(),
    };
    let client = Client::connect_remote(config, me, witness);
    match client.and_then(|mut client| client.call_witness(&request)) {
        Ok(Response::Error(error)) => Err(error.message),
        Ok(_) => Ok(()),
        Err(error) => Err(error.to_string()),
    }
}
