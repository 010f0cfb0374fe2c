//! Repairs the stored calls before FreeSWITCH recovers them. Nothing here does I/O.
//!
//! The repairs follow `sofia_recover_callback`, `sofia_glue_do_invite`,
//! `switch_core_media_recover_session` and `switch_core_standard_on_reset`, which act alike in
//! 1.10.12 and 1.11.2. A row of another form, such as that of 1.10.7, stays as it is.

use std::collections::BTreeMap;

use super::dialog::Dialog;
use super::row::{Flag, Row};

/// The server runs the command in each variable with this prefix before it acts on a response.
const ON_RESPONSE: &str = "api_on_sip_extra_headers_replctl";
/// Keeps a leg when its partner ends. The second variable marks the first one as ours.
pub(super) const GUARD: [&str; 2] = ["park_after_bridge", "replctl_guard"];
/// The SIP status with which a leg's partner has ended.
pub(super) const PARTNER_STATUS: &str = "last_bridge_proto_specific_hangup_cause";
/// The server delays a bridge by up to 2 s for a response, and by more on a busy host.
const BRIDGE_WAIT_MS: u32 = 5000;
const BONDS: [&str; 2] = ["signal_bond", "originate_signal_bond"];

#[derive(Debug, Clone)]
pub(super) struct Leg {
    pub(super) row: Row,
    /// `None` if the row is not understood.
    pub(super) dialog: Option<Dialog>,
}

impl Leg {
    fn read(row: Row, unix_s: u64) -> Self {
        // The server stores only legs with both flags, so a version with other numbers fails this.
        let is_known = row.has(Flag::Answered)
            && row.has(Flag::Trackable)
            && row.xml.trim_end().ends_with("</cdr>");
        let dialog = Dialog::read(&row, unix_s).filter(|_| is_known);
        Self { row, dialog }
    }

    fn partner(&self) -> Option<String> {
        BONDS.iter().find_map(|name| self.row.get(name))
    }

    /// Returns the agreed suite, if the server itself encrypts with keys from the SDP.
    pub(super) fn suite(&self) -> Option<String> {
        let others = [Flag::ProxyMode, Flag::ProxyMedia, Flag::Dtls];
        if others.into_iter().any(|flag| self.row.has(flag)) {
            return None;
        }
        let key = self.row.get("srtp_remote_audio_crypto_key")?;
        Some(key.split(' ').nth(1)?.to_owned())
    }

    /// The server would offer a new key with its weakest suite, and some phones ignore any new key.
    /// It keeps the old key only if SRTP is forbidden while it makes the offer. Returns the
    /// assignment that then lets it accept the answer.
    fn keep_key(&mut self) -> Option<String> {
        let (suite, row) = (self.suite()?, &mut self.row);
        let sdp = row.get("rtp_local_sdp_str")?;
        let name = row.get("srtp_remote_audio_crypto_type")?;
        row.set("rtp_last_audio_local_crypto_key", key_for(&sdp, &suite)?);
        // The server restores no key for the video.
        row.set_flag(Flag::Video, false);
        let mode = format!("rtp_secure_media_{}", row.get("direction")?);
        row.set(&mode, "forbidden");
        Some(format!("{mode}=mandatory:{name}"))
    }

    fn repair(&mut self) {
        let Some(dialog) = &self.dialog else { return };
        dialog.write(&mut self.row);
        // The packet numbers begin anew. With the old source id, a phone can drop all audio as late,
        // and SRTP would repeat its key stream.
        self.row.remove("rtp_use_ssrc");
        self.row.remove(PARTNER_STATUS);
        if self.row.is_true(GUARD[1]) {
            GUARD.iter().for_each(|name| self.row.remove(name));
        }
        let (mode, id) = (self.keep_key().unwrap_or_default(), &self.row.id);
        let command = format!(
            "uuid_setvar_multi {id} {ON_RESPONSE};{ON_RESPONSE}_wait;sip_invite_cseq;{mode}"
        );
        self.row.set(ON_RESPONSE, &command);
    }
}

/// Returns the value of the first `a=crypto` with this suite.
pub(super) fn key_for<'a>(sdp: &'a str, suite: &str) -> Option<&'a str> {
    let mut keys = sdp
        .lines()
        .filter_map(|line| line.strip_prefix("a=crypto:"));
    keys.find(|key| key.split(' ').nth(1) == Some(suite))
}

/// Makes a direct leg offer the other phone's newest SDP. The server would take one from before the
/// last re-INVITEs. The offer has no hold, because a phone that still holds says so in its answer.
fn offer_audio_of(other: &Row, row: &mut Row) -> Option<()> {
    let origin = |sdp: &str| {
        let mut fields = sdp.split_once("\no=")?.1.split(' ').skip(1);
        Some((
            fields.next()?.to_owned(),
            fields.next()?.parse::<u64>().ok()?,
        ))
    };
    let received = other.get("switch_r_sdp")?;
    let (session, _) = origin(&received)?;
    let copies = [
        row.get("switch_m_sdp"),
        row.get("rtp_local_sdp_str"),
        Some(received),
    ];
    let version = |sdp: &String| origin(sdp).filter(|(own, _)| *own == session);
    let newest = copies.into_iter().flatten().max_by_key(version)?;
    let lines = newest.split_inclusive('\n').filter(|line| !is_hold(line));
    row.set("switch_m_sdp", &String::from_iter(lines));
    Some(())
}

/// Whether this line of an SDP stops a direction.
pub(super) fn is_hold(line: &str) -> bool {
    ["a=sendonly", "a=recvonly", "a=inactive"].contains(&line.trim_end())
}

/// Two bridged legs, or a single one.
#[derive(Debug, Clone)]
pub struct Call {
    /// The leg that sets the bridge up comes last, because it waits only 2 s for the other one.
    pub(super) legs: Vec<Leg>,
    /// Whether the call lacks its other leg, or has encrypted video.
    pub(super) is_hopeless: bool,
}

impl Call {
    /// Groups the rows into calls.
    pub(super) fn all(rows: Vec<Row>, unix_s: u64) -> Vec<Self> {
        let legs = rows
            .into_iter()
            .map(|row| (row.id.clone(), Leg::read(row, unix_s)));
        let (mut rest, mut calls) = (BTreeMap::from_iter(legs), Vec::new());
        while let Some((id, leg)) = rest.pop_first() {
            let is_mutual =
                |other: &String| rest.get(other).and_then(Leg::partner).as_ref() == Some(&id);
            let other = leg
                .partner()
                .filter(is_mutual)
                .and_then(|other| rest.remove(&other));
            let is_in_conference = leg
                .row
                .get("current_application")
                .is_some_and(|name| name == "conference");
            // The other bond also remains after an attempt that nobody has answered.
            let was_bridged = leg.row.get(BONDS[0]).is_some();
            let is_alone = other.is_none() && was_bridged && !is_in_conference;
            let mut legs = Vec::from_iter(other.into_iter().chain([leg]));
            legs.sort_by_key(|leg| (leg.row.has(Flag::BridgeOriginator), leg.row.is_inbound()));
            let has_secure_video = |leg: &Leg| leg.row.has(Flag::Video) && leg.suite().is_some();
            let is_hopeless = is_alone || legs.iter().any(has_secure_video);
            calls.push(Self { legs, is_hopeless });
        }
        calls
    }

    pub fn ids(&self) -> impl Iterator<Item = &String> {
        self.legs.iter().map(|leg| &leg.row.id)
    }

    /// Whether the audio bypasses the server.
    pub(super) fn is_direct(&self) -> bool {
        self.legs.iter().all(|leg| leg.row.has(Flag::ProxyMode))
    }

    /// Whether the call returns if its phones keep to the standards. SRTP does not count: a new
    /// server cannot decrypt a stream whose packet number has wrapped, and the row does not show that.
    pub fn would_return(&self) -> bool {
        let returns = |leg: &Leg| {
            leg.dialog.as_ref().and_then(Dialog::destination).is_some()
                && leg.suite().is_none()
                && !leg.row.has(Flag::Dtls)
                && !leg.row.has(Flag::ProxyMedia)
        };
        !self.is_hopeless && self.legs.iter().all(returns)
    }

    pub(super) fn repair(&mut self) {
        self.legs.iter_mut().for_each(Leg::repair);
        if self.legs.iter().any(|leg| leg.dialog.is_none()) {
            return;
        }
        // After a transfer, both legs can have these flags, or neither.
        for (at, leg) in self.legs.iter_mut().enumerate() {
            leg.row.set_flag(Flag::BridgeOriginator, at == 1);
            leg.row.set_flag(Flag::UuidBridgeOriginator, false);
        }
        let is_direct = self.is_direct();
        match &mut self.legs[..] {
            // A leg in a conference, or one whose attempt has failed, would wait for its old partner.
            [leg] if !self.is_hopeless => BONDS.iter().for_each(|name| leg.row.remove(name)),
            [first, second] if is_direct => {
                offer_audio_of(&second.row, &mut first.row);
                offer_audio_of(&first.row, &mut second.row);
                // The guard acts only in a bridge, so a refusal must not end this leg before that.
                first.row.set(
                    &format!("{ON_RESPONSE}_wait"),
                    &format!("msleep {BRIDGE_WAIT_MS}"),
                );
                for row in [&mut first.row, &mut second.row] {
                    if !row.is_true(GUARD[0]) {
                        GUARD.iter().for_each(|name| row.set(name, "true"));
                    }
                }
            }
            _ => {}
        }
    }
}

#[cfg(test)]
pub(super) mod tests;
