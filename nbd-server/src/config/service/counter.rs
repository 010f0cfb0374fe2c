//! The key `calls`: how the service's calls are counted.

use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The program that knows the number of calls.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Counter {
    /// Asterisk's console.
    Asterisk,
    /// FreeSWITCH's console.
    Freeswitch,
    /// A shell line that prints the number.
    Command(String),
}

impl FromStr for Counter {
    /// The end of a sentence about the text.
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match (text, text.strip_prefix("command:").map(str::trim)) {
            ("asterisk", _) => Ok(Self::Asterisk),
            ("freeswitch", _) => Ok(Self::Freeswitch),
            (_, Some(line)) if !line.is_empty() && !line.contains('\0') => {
                Ok(Self::Command(line.to_owned()))
            }
            _ => Err(
                "counts no calls; use \"asterisk\", \"freeswitch\" or \"command:SHELL LINE\""
                    .to_owned(),
            ),
        }
    }
}
