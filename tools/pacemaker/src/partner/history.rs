//! Reads the fences of one host from Pacemaker's history.

use std::process::Command;
use std::time::Duration;

use jiff::Timestamp;
use quorum::power_fence::{History, Success};
use repl_base::Failure;

use crate::cib::is_same_host;
use crate::cibadmin::xml_of;
use crate::xml::Element;

/// The executor that Pacemaker records for `stonith_admin --confirm`.
const ADMIN: &str = "a human";

pub(super) fn ask(host: &str, limit: Duration) -> Result<History, Failure> {
    // Without --verbose, only the last success is shown.
    let words = ["--history", "*", "--verbose", "--output-as=xml"];
    let answer = xml_of(Command::new("stonith_admin").args(words), limit)?;
    Ok(of(&answer, host))
}

fn of(answer: &Element, host: &str) -> History {
    let all = || {
        answer.all().filter(|e| {
            e.tag == "fence_event" && e.get("action") != "on" && is_same_host(e.get("target"), host)
        })
    };
    let success = |event: &Element| Success {
        ended_unix_s: unix_s(event.get("completed")),
        is_manual: event.get("delegate") == ADMIN,
    };
    let successes = all().filter(|e| e.get("status") == "success");
    History {
        is_pending: all().any(|e| !["success", "failed"].contains(&e.get("status"))),
        successes: successes.map(success).collect(),
    }
}

/// Pacemaker writes a space before an offset.
fn unix_s(text: &str) -> Option<i64> {
    let time = text.replace(" +", "+").replace(" -", "-");
    time.parse().ok().map(Timestamp::as_second)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ended_power_offs_and_resets_of_the_host_are_successes() {
        let event = |action, target, status, delegate| {
            format!(
                "<fence_event action='{action}' target='{target}' status='{status}' \
                 delegate='{delegate}' completed='1970-01-01 00:01:00Z'/>"
            )
        };
        let mut events = vec![
            event("reboot", "pbx-b.lan", "success", "pbx-a"),
            event("off", "pbx-b", "success", ADMIN),
            event("on", "pbx-b", "success", "pbx-a"),
            event("on", "pbx-b", "pending", ""),
            event("reboot", "pbx-b", "failed", "pbx-a"),
            event("reboot", "pbx-a", "success", "pbx-b"),
            event("reboot", "pbx-a", "pending", ""),
        ];
        let read = |events: &[String]| {
            let answer = format!("<r><history>{}</history></r>", events.concat());
            of(&Element::parse(&answer).unwrap(), "pbx-b")
        };
        let successes = Vec::from([false, true].map(|is_manual| Success {
            ended_unix_s: Some(60),
            is_manual,
        }));
        let is_pending = false;
        assert_eq!(
            read(&events),
            History {
                is_pending,
                successes
            }
        );
        events.push(event("reboot", "pbx-b", "pending", ""));
        assert!(read(&events).is_pending);
    }

    #[test]
    fn the_time_is_read_in_the_form_of_each_version_and_zone() {
        for text in [
            "1970-01-02 00:00:00Z",
            "1970-01-02 00:00:00.250000Z",
            "1970-01-02 01:00:00 +01:00",
            "1970-01-01 19:00:00.5 -05:00",
        ] {
            assert_eq!(unix_s(text), Some(86_400), "{text}");
        }
        assert_eq!(unix_s(""), None);
    }
}
