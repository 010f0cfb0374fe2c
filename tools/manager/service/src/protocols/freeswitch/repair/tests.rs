//! The XML files have rows of FreeSWITCH 1.10.12, without their statistics and their `app_log`.

use super::*;

fn rows(name: &str) -> Vec<Row> {
    let text = match name {
        // The called phone has held the call, which was then recovered once.
        "held" => include_str!("held.xml"),
        // One baresip has called another.
        "srtp" => include_str!("srtp.xml"),
        "direct" => include_str!("direct.xml"),
        "conference" => include_str!("conference.xml"),
        // After an attended transfer. The caller is behind two proxies, and the other phone behind one.
        "proxies" => include_str!("proxies.xml"),
        _ => panic!("{name}"),
    };
    let row = |xml: &str| {
        let row = Row {
            id: String::new(),
            xml: xml.to_owned(),
        };
        Row {
            id: row.get("uuid").unwrap(),
            ..row
        }
    };
    text.split_inclusive("</cdr>\n").map(row).collect()
}

fn edited(name: &str, edit: impl FnMut(&mut Row)) -> Call {
    let mut rows = rows(name);
    rows.iter_mut().for_each(edit);
    let [call] = Call::all(rows, 0).try_into().unwrap();
    call
}

pub(crate) fn recorded(name: &str) -> Call {
    edited(name, |_| {})
}

fn repaired(mut call: Call) -> Vec<Row> {
    call.repair();
    call.legs.into_iter().map(|leg| leg.row).collect()
}

/// Whether `sofia_recover_callback` would put the server's party into From.
fn has_right_parties(row: &Row) -> bool {
    let name = match row.is_true("dlg_req_swap_direction") == row.is_inbound() {
        true => "sip_full_from",
        false => "sip_full_to",
    };
    // In these rows, only the server's tags have 13 characters.
    row.get(name).unwrap().split_once(";tag=").unwrap().1.len() == 13
}

#[test]
fn each_leg_has_the_right_parties_a_new_via_and_a_new_source_id() {
    assert!(!rows("held").iter().all(has_right_parties));
    for name in ["held", "srtp", "direct", "conference", "proxies"] {
        assert_eq!(recorded(name).would_return(), name != "srtp");
        for row in repaired(recorded(name)) {
            assert_eq!(row.get("rtp_use_ssrc"), None);
            assert!(
                has_right_parties(&row) && !row.xml.contains("sip_recover_via"),
                "{name}"
            );
        }
    }
    for has_uri in [true, false] {
        let never_recovered = edited("held", |row| {
            row.remove("sip_handle_full_from");
            row.set(
                if has_uri {
                    "sip_full_via"
                } else {
                    "sip_from_uri"
                },
                "SIP/2.0/UDP other",
            );
        });
        assert!(repaired(never_recovered).iter().all(has_right_parties));
    }
}

#[test]
fn the_sequence_rises_with_each_start_although_the_clock_is_behind() {
    let number = |row: &Row, name| row.get(name).unwrap().parse::<u32>().unwrap();
    let first = repaired(recorded("held"));
    let second = repaired(Call::all(first.clone(), 0).remove(0));
    for (first, second) in first.iter().zip(&second) {
        assert!(number(first, "sip_cseq") < number(first, "sip_invite_cseq"));
        assert!(number(first, "sip_invite_cseq") < number(second, "sip_invite_cseq"));
        assert!(has_right_parties(second));
    }
}

#[test]
fn the_route_is_the_first_one_and_begins_at_the_nearest_proxy() {
    let caller = |rows: Vec<Row>| rows.into_iter().find(Row::is_inbound).unwrap();
    let routes = |row: &Row| {
        ["sip_invite_route_uri", "sip_invite_record_route"].map(|name| row.get(name).unwrap())
    };
    let [right, reversed] = routes(&caller(rows("proxies")));
    assert_ne!(right, reversed);
    for (first, latest) in [("", reversed.as_str()), (&right, "<sip:partial;lr>")] {
        let row = caller(repaired(edited("proxies", |row| {
            row.set("replctl_route", first);
            row.set("sip_invite_route_uri", latest);
        })));
        assert_eq!(routes(&row), [right.clone(), reversed.clone()]);
    }
}

#[test]
fn srtp_keeps_its_key_and_suite() {
    for row in repaired(recorded("srtp")) {
        let key = row.get("rtp_last_audio_local_crypto_key").unwrap();
        assert!(key.contains(" AES_CM_128_HMAC_SHA1_80 "));
        assert!(row.get("rtp_local_sdp_str").unwrap().contains(&key));
        let mode = format!("rtp_secure_media_{}", row.get("direction").unwrap());
        assert_eq!(row.get(&mode).unwrap(), "forbidden");
        let then = format!(";{mode}=mandatory:AES_CM_128_HMAC_SHA1_80");
        assert!(row.get(ON_RESPONSE).unwrap().ends_with(&then));
    }
    assert!(edited("srtp", |row| row.set_flag(Flag::Video, true)).is_hopeless);
}

#[test]
fn exactly_the_last_leg_bridges_and_only_a_direct_call_is_guarded() {
    for (name, is_set) in [("direct", false), ("proxies", true)] {
        let rows = repaired(edited(name, |row| {
            row.set_flag(Flag::BridgeOriginator, is_set)
        }));
        assert!(!rows[0].has(Flag::BridgeOriginator) && rows[1].has(Flag::BridgeOriginator));
        assert!(
            rows.iter()
                .all(|row| row.is_true(GUARD[0]) == (name == "direct"))
        );
    }
    let parks_anyway = repaired(edited("direct", |row| row.set(GUARD[0], "true")));
    assert!(!parks_anyway[0].is_true(GUARD[1]));
    let transferred = repaired(edited("conference", |row| row.set(BONDS[1], "gone")));
    assert_eq!(transferred[0].get(BONDS[1]), None);
}

#[test]
fn a_direct_leg_offers_the_newest_sdp_of_the_other_phone_without_a_hold() {
    let (newer, of_server) = ("v=0\r\no=- 1 99 IN\r\n", "v=0\r\no=- 2 100 IN\r\n");
    for (name, at) in [("switch_r_sdp", 1), ("rtp_local_sdp_str", 0)] {
        let mut call = recorded("direct");
        call.legs[0].row.set("rtp_local_sdp_str", of_server);
        call.legs[at]
            .row
            .set(name, &format!("{newer}a=sendonly\r\n"));
        assert_eq!(repaired(call)[0].get("switch_m_sdp").unwrap(), newer);
    }
}

#[test]
fn half_a_call_or_one_that_needs_its_old_connection_is_not_promised() {
    assert!(!Call::all(rows("held").split_off(1), 0)[0].would_return());
    for (contact, returns) in [
        ("<sip:a@192.0.2.1;transport=tcp>", true),
        ("<sip:a@10.0.0.1;transport=tcp>", false),
        ("<sip:a@192.0.2.1;transport=TLS>", false),
    ] {
        assert_eq!(
            edited("held", |row| row.set("sip_recover_contact", contact)).would_return(),
            returns
        );
    }
}

#[test]
fn a_row_that_is_not_understood_stays_as_it_is() {
    let whole = rows("held").remove(0);
    let cut = (0..whole.xml.len() - 2)
        .step_by(499)
        .map(|at| whole.xml[..at].to_owned());
    let changes = [
        (";89=1", ";92=1"),
        ("tag%3D", "%é%"),
        ("</sip_call_id>", "<x/></sip_call_id>"),
    ];
    for xml in cut.chain(changes.map(|(old, new)| whole.xml.replace(old, new))) {
        let row = Row {
            xml,
            ..whole.clone()
        };
        let call = Call::all(vec![row.clone()], 0).remove(0);
        assert!(!call.would_return());
        assert_eq!(repaired(call), [row]);
    }
}

#[test]
fn a_caller_whom_nobody_has_answered_returns_without_a_partner() {
    let call = edited("conference", |row| {
        row.set("current_application", "voicemail");
        row.set(BONDS[1], "gone");
    });
    assert!(call.would_return());
    assert_eq!(repaired(call)[0].get(BONDS[1]), None);
}
