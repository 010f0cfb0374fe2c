//! The key `calls`: how the service's calls are counted.

use std::str::FromStr;

use serde::{Deserialize, Serialize};
use servers::Phone;

/// The program that knows the number of calls.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(into = "Stored")]
pub enum Counter {
    /// A phone server's console.
    Server(&'static Phone),
    /// A shell line that prints the number.
    Command(String),
}

impl FromStr for Counter {
    /// The end of a sentence about the text.
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let phone = servers::phones().find(|phone| phone.key == text);
        match (phone, text.strip_prefix("command:").map(str::trim)) {
            (Some(phone), _) => Ok(Self::Server(phone)),
            (_, Some(line)) if !line.is_empty() && !line.contains('\0') => {
                Ok(Self::Command(line.to_owned()))
            }
            _ => {
                let mut keys = Vec::from_iter(servers::phones().map(|p| format!("{:?}", p.key)));
                keys.dedup();
                let keys = keys.join(", ");
                Err(format!(
                    "counts no calls; use {keys} or \"command:SHELL LINE\""
                ))
            }
        }
    }
}

/// The form in the record of a run, which outlives an update.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Stored {
    Server(String),
    Command { command: String },
}

impl From<Counter> for Stored {
    fn from(counter: Counter) -> Self {
        match counter {
            Counter::Server(phone) => Self::Server(phone.key.to_owned()),
            Counter::Command(command) => Self::Command { command },
        }
    }
}

impl<'de> Deserialize<'de> for Counter {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match Stored::deserialize(deserializer)? {
            Stored::Server(key) => key.parse().map_err(serde::de::Error::custom),
            Stored::Command { command } => Ok(Self::Command(command)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_counter_keeps_its_released_form() {
        for (text, json) in [
            ("asterisk", r#""asterisk""#),
            ("freeswitch", r#""freeswitch""#),
            ("command:echo 1", r#"{"command":"echo 1"}"#),
        ] {
            let counter: Counter = text.parse().unwrap();
            assert_eq!(serde_json::to_string(&counter).unwrap(), json);
            assert_eq!(serde_json::from_str::<Counter>(json).unwrap(), counter);
        }
    }
}
