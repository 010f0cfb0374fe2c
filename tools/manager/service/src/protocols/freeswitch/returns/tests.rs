use super::super::repair::tests::recorded;
use super::*;

/// A part of the dump of a leg with SRTP that has returned, from FreeSWITCH 1.10.12.
const RETURNED: &str = include_str!("dump.txt");

/// Plays looks at a recorded call. Each has its time in seconds, and the state of both legs.
/// Returns the result, whether the call needs no further look, and the verbs of all actions.
fn play(name: &str, looks: &[(u64, [&str; 2])]) -> (Option<bool>, bool, String) {
    let (mut attempt, mut verbs) = (Attempt::of(&recorded(name)), Vec::new());
    for (seconds, states) in looks {
        let dump = |(leg, state): (&Invited, &&str)| {
            let change = match *state {
                "gone" => return Dump::new("-ERR No such channel!\n".into()),
                "ok" => "",
                "invited" => &format!("variable_sip_cseq: {}", leg.old_sequence),
                "unbridged" => "Channel-State: CS_RESET",
                "guarded" => "variable_replctl_guard: true",
                "weak" => "variable_switch_r_sdp: a=crypto:1 AES_CM_128_NULL_AUTH inline:x",
                "unheard" => "variable_rtp_audio_in_media_bytes: 0",
                "holding" => {
                    "variable_rtp_audio_in_media_bytes: 0\n\
                    variable_switch_r_sdp: a=sendonly%0Aa=crypto:1 AES_CM_128_HMAC_SHA1_80 inline:x"
                }
                status => &format!("variable_{PARTNER_STATUS}: sip%3A{status}"),
            };
            Dump::new(format!("\n{change}\nvariable_sip_cseq: 1000\n{RETURNED}"))
        };
        let dumps = Vec::from_iter(attempt.legs.iter().zip(states).map(dump));
        assert!(!attempt.is_over);
        for action in attempt.follow(&dumps, Duration::from_secs(*seconds)) {
            verbs.push(match action {
                Action::Command(line) => line.split([' ', '_']).nth(1).unwrap().to_owned(),
                Action::Send(_) => "bye".to_owned(),
            });
        }
    }
    (attempt.has_returned, attempt.is_over, verbs.join(" "))
}

fn over(has_returned: bool, verbs: &str) -> (Option<bool>, bool, String) {
    (Some(has_returned), true, verbs.to_owned())
}

#[test]
fn a_call_returns_with_both_answers_and_its_bridge_or_both_phones_are_hung_up() {
    for (first, last, expected) in [
        (["ok", "invited"], ["ok", "ok"], over(true, "")),
        (
            ["ok", "invited"],
            ["ok", "invited"],
            over(false, "kill kill bye"),
        ),
        (
            ["gone", "invited"],
            ["gone", "488"],
            over(false, "bye kill"),
        ),
        (["unbridged"; 2], ["unbridged"; 2], over(false, "kill kill")),
    ] {
        assert_eq!(play("held", &[(33, first), (34, last)]), expected);
    }
}

#[test]
fn srtp_never_continues_weaker_or_in_one_direction() {
    assert_eq!(
        play("srtp", &[(0, ["ok", "weak"])]),
        over(false, "kill kill")
    );
    let unheard = |seconds| (seconds, ["ok", "unheard"]);
    assert_eq!(
        play("srtp", &[unheard(1), unheard(5), (6, ["ok"; 2])]),
        over(true, "")
    );
    assert_eq!(
        play("srtp", &[unheard(1), unheard(6)]),
        over(false, "kill kill")
    );
    let resumed = [(0, ["ok", "holding"]), unheard(90), unheard(95)];
    assert_eq!(play("srtp", &resumed), over(true, "kill kill"));
}

#[test]
fn only_a_phone_ends_a_direct_call() {
    for (status, verb) in [("488", "park"), ("408", "park"), ("481", "kill")] {
        assert_eq!(play("direct", &[(0, ["gone", status])]), over(false, verb));
    }
    let guarded = (0, ["guarded"; 2]);
    assert_eq!(
        play("direct", &[guarded, (1, ["ok"; 2])]),
        over(true, "setvar setvar")
    );
    assert_eq!(
        play("direct", &[guarded, (1, ["gone", "200"])]),
        over(true, "setvar setvar kill")
    );
}
