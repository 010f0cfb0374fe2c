//! Decides whether a recovered call has returned, and how to end one that has not. No I/O is here.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::bye::Bye;
use super::repair::{Call, GUARD, Leg, PARTNER_STATUS, is_hold, key_for};
use super::row::decode;

/// The server gives an INVITE up after 32 s.
const ANSWER_WAIT: Duration = Duration::from_secs(34);
/// How long a phone with SRTP may send no audio that the server can decrypt.
const AUDIO_WAIT: Duration = Duration::from_secs(5);
/// After this time, each call has its result.
pub const RESULT_WAIT: Duration = ANSWER_WAIT.saturating_add(AUDIO_WAIT);

/// The output of `uuid_dump` for a leg that exists.
#[derive(Debug, Clone)]
pub struct Dump(String);

impl Dump {
    pub(super) fn new(text: String) -> Option<Self> {
        let dump = Self(text);
        let has_ended = ["CS_HANGUP", "CS_REPORTING", "CS_DESTROY"]
            .contains(&dump.header("Channel-State")?.as_str());
        (!has_ended).then_some(dump)
    }

    fn header(&self, name: &str) -> Option<String> {
        self.0
            .split_once(&format!("\n{name}: "))?
            .1
            .lines()
            .next()
            .map(decode)
    }

    fn get(&self, name: &str) -> String {
        self.header(&format!("variable_{name}")).unwrap_or_default()
    }

    fn awaits_bridge(&self) -> bool {
        self.header("Channel-State")
            .is_some_and(|state| state == "CS_RESET")
    }

    fn is_on_hold(&self) -> bool {
        self.get("switch_r_sdp").lines().any(is_hold)
    }

    /// The counts of packets include those that the server could not decrypt.
    fn has_audio(&self) -> bool {
        self.get("rtp_audio_in_media_bytes")
            .parse()
            .is_ok_and(|bytes: u64| bytes > 0)
    }

    fn uses(&self, suite: &str) -> bool {
        let sides = ["rtp_local_sdp_str", "switch_r_sdp"];
        sides
            .iter()
            .all(|sdp| key_for(&self.get(sdp), suite).is_some())
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// A command for the console.
    Command(String),
    Send(Bye),
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Invited {
    id: String,
    /// The stored `sip_cseq`. The phone's acceptance replaces it.
    old_sequence: String,
    suite: Option<String>,
    bye: Option<Bye>,
    #[serde(skip)]
    has_accepted: bool,
}

/// A call that the server tries to recover.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Attempt {
    legs: Vec<Invited>,
    is_direct: bool,
    is_hopeless: bool,
    /// Since when a leg with SRTP should have had audio.
    #[serde(skip)]
    silent_since: Option<Duration>,
    #[serde(skip)]
    pub has_returned: Option<bool>,
    /// Whether the call needs no further look. SRTP on hold needs some after its result.
    #[serde(skip)]
    pub is_over: bool,
}

impl Attempt {
    pub fn of(call: &Call) -> Self {
        let invited = |leg: &Leg| Invited {
            id: repl_base::text::line(&leg.row.id),
            old_sequence: leg.row.get("sip_cseq").unwrap_or_default(),
            suite: leg.suite(),
            bye: Bye::of(leg),
            has_accepted: false,
        };
        Self {
            legs: call.legs.iter().map(invited).collect(),
            is_direct: call.is_direct(),
            is_hopeless: call.is_hopeless,
            silent_since: None,
            has_returned: None,
            is_over: false,
        }
    }

    pub fn ids(&self) -> impl Iterator<Item = &String> {
        self.legs.iter().map(|leg| &leg.id)
    }

    /// Takes the state of each leg of [`Self::ids`], at this time after the INVITEs.
    pub fn follow(&mut self, dumps: &[Option<Dump>], elapsed: Duration) -> Vec<Action> {
        for (leg, dump) in self.legs.iter_mut().zip(dumps) {
            leg.has_accepted |= dump
                .iter()
                .any(|dump| dump.get("sip_cseq") != leg.old_sequence);
        }
        let present = Vec::from_iter(
            self.legs
                .iter()
                .zip(dumps)
                .filter_map(|(leg, dump)| Some((leg, dump.as_ref()?))),
        );
        let is_late = elapsed >= ANSWER_WAIT;
        // Before its answer, a leg would get a CANCEL instead of a BYE.
        if present.iter().any(|(leg, _)| !leg.has_accepted) && !is_late {
            return Vec::new();
        }
        let is_weakened =
            |(leg, dump): &(&Invited, &Dump)| leg.suite.iter().any(|suite| !dump.uses(suite));
        if self.is_hopeless || present.iter().any(is_weakened) {
            return self.give_up(dumps);
        }
        // A leg can lose its partner through a transfer, and then it is no longer waiting.
        let is_waiting =
            |(leg, dump): &(&Invited, &Dump)| !leg.has_accepted || dump.awaits_bridge();
        let has_all_answers = self.legs.iter().all(|leg| leg.has_accepted);
        let is_waiting = present.iter().any(is_waiting);
        if present.len() < dumps.len() && (self.is_direct || !has_all_answers || present.is_empty())
        {
            return self.give_up(dumps);
        }
        if is_waiting && self.has_returned.is_none() {
            return if is_late {
                self.give_up(dumps)
            } else {
                Vec::new()
            };
        }
        let unheard = Vec::from_iter(
            present
                .iter()
                .filter(|(leg, dump)| leg.suite.is_some() && !dump.has_audio()),
        );
        if unheard.iter().any(|(_, dump)| !dump.is_on_hold()) {
            let is_due = elapsed >= *self.silent_since.get_or_insert(elapsed) + AUDIO_WAIT;
            return if is_due {
                self.give_up(dumps)
            } else {
                Vec::new()
            };
        }
        let guarded = present
            .iter()
            .filter(|(_, dump)| dump.get(GUARD[1]) == "true");
        let release = |id| Action::Command(format!("uuid_setvar_multi {id} {}", GUARD.join(";")));
        let actions = Vec::from_iter(guarded.map(|(leg, _)| release(&leg.id)));
        // A further look finds a hang-up that the guard has just held back.
        self.is_over = unheard.is_empty() && actions.is_empty();
        (self.has_returned, self.silent_since) = (Some(true), None);
        actions
    }

    fn give_up(&mut self, dumps: &[Option<Dump>]) -> Vec<Action> {
        self.has_returned.get_or_insert(false);
        self.is_over = true;
        let mut actions = Vec::new();
        for (leg, dump) in self.legs.iter().zip(dumps) {
            if let Some(dump) = dump {
                // Phones that talk directly still do so, unless one of them has hung up.
                let has_hung_up =
                    ["sip:200", "sip:481"].contains(&dump.get(PARTNER_STATUS).as_str());
                let verb = if self.is_direct && !has_hung_up {
                    "uuid_park"
                } else {
                    "uuid_kill"
                };
                actions.push(Action::Command(format!("{verb} {}", leg.id)));
            }
            if !self.is_direct && !leg.has_accepted {
                actions.extend(leg.bye.clone().map(Action::Send));
            }
        }
        actions
    }
}

#[cfg(test)]
mod tests;
