//! The later check of a connection's certificates, after a reload.

use super::*;
use crate::fixtures::Site;

fn identity(site: &Site, secrets: &[&Secret]) -> Identity {
    let lines = Vec::from_iter(secrets.iter().map(|secret| secret.text()));
    std::fs::write(site.path("pbx.secret"), lines.join("\n")).unwrap();
    Identity::load(&site.config, site.node()).unwrap().unwrap()
}

#[test]
fn a_connection_is_checked_as_of_its_handshake_against_today_s_authorities() {
    let (site, [old, new]) = (
        Site::new("ab"),
        [(); 2].map(|()| Secret::generate().unwrap()),
    );
    let long_ago = Duration::from_secs(1_000_000_000);
    let validity = Validity::around(SystemTime::UNIX_EPOCH + long_ago, CLOCKS_DIFFER);
    let made = Authority::of(&old)
        .unwrap()
        .node("b", &[], &[], &new_key().unwrap(), validity);
    let presented = Presented {
        chain: vec![made.unwrap().into()],
        at: UnixTime::since_unix_epoch(long_ago),
    };
    let accepts = |secrets: &[&Secret]| {
        let identity = identity(&site, secrets);
        [None, Some("b"), Some("b2")].map(|dialled| identity.verify(&presented, dialled).is_ok())
    };
    assert_eq!(accepts(&[&new, &old]), [true, true, false]);
    assert_eq!(accepts(&[&new]), [false; 3]);
}

#[test]
fn one_more_secret_is_another_identity() {
    let (site, [old, new]) = (
        Site::new("a"),
        [(); 2].map(|()| Secret::generate().unwrap()),
    );
    let (one, both) = (identity(&site, &[&old]), identity(&site, &[&old, &new]));
    assert!(one.equals(&identity(&site, &[&old])));
    assert!(!one.equals(&both) && !both.equals(&one));
}

#[test]
fn a_node_s_certificate_has_its_whole_name_and_both_uses() {
    let is_node = |name: &str, server_and_client| {
        Named {
            names: vec![name.into()],
            server_and_client,
        }
        .is_node("pbx-a")
    };
    assert!(is_node("PBX-A", (true, true)));
    for name in ["pbx", "pbx-a2", "pbx-a.example.org", "x.pbx-a", "*"] {
        assert!(!is_node(name, (true, true)), "{name}");
    }
    assert!(!is_node("pbx-a", (true, false)) && !is_node("pbx-a", (false, true)));
}

#[test]
fn the_first_secret_signs_by_default_and_tolerates_four_weeks_of_skew_either_way() {
    let site = Site::new("ab");
    let [first, second] = [(); 2].map(|()| Secret::generate().unwrap());
    let made = identity(&site, &[&first, &second]).select_certificate(&[], None, &[]);
    let (chain, judge) = (made.unwrap().cert.clone(), identity(&site, &[&first]));
    let accepts = |days: i64| {
        let seconds = UnixTime::now()
            .as_secs()
            .saturating_add_signed(days * 86_400);
        let (chain, at) = (
            chain.clone(),
            UnixTime::since_unix_epoch(Duration::from_secs(seconds)),
        );
        judge.verify(&Presented { chain, at }, Some("a")).is_ok()
    };
    assert_eq!([-29, -27, 27, 29].map(accepts), [false, true, true, false]);
}

#[test]
fn a_dialled_node_stays_in_clear_text_only_where_that_is_accepted() {
    let site = Site::new("ab");
    let own = identity(&site, &[&Secret::generate().unwrap()]);
    for (own, accepts_clear, encrypts, starts_tls) in [
        (None, false, true, Some(false)),
        (Some(&own), true, true, Some(true)),
        (Some(&own), true, false, Some(false)),
        (Some(&own), false, false, None),
    ] {
        let mut answer = crate::admin::hello::between(&site.config, "b", "a");
        answer.encrypts = encrypts;
        let next = crate::tls::agreement::after_answer(own, accepts_clear, "b", &answer);
        assert_eq!(next.ok().map(|tls| tls.is_some()), starts_tls);
    }
}
