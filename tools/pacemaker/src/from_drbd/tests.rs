use super::*;
use crate::tests::CIB;

fn managed() -> Managed {
    Managed {
        primitive: "p".to_owned(),
        clone: "ms".to_owned(),
    }
}

/// Returns [`CIB`] with `xml` at the end of a section.
fn cib_with(section: &str, xml: &str) -> Element {
    let text = CIB.replace("<crm_config/>", "<crm_config></crm_config>");
    let end = format!("</{section}>");
    Element::parse(&text.replace(&end, &format!("{xml}{end}"))).unwrap()
}

fn converted(mut cib: Element) -> Element {
    let volume = Volume {
        parameters: vec![("volume", "db".to_owned())],
        device: "/dev/nbd0".to_owned(),
        uses: vec!["fs-d".to_owned()],
    };
    let target = Target {
        resource: "r0".to_owned(),
        parameters: vec![("config", "pbx.toml".to_owned())],
        me: "a".to_owned(),
        witnesses: vec!["w".to_owned()],
        volumes: vec![volume],
    };
    managed().convert(&mut cib, &target);
    cib
}

/// Returns the values of these attributes of the element `id`, with spaces between them.
fn values(cib: &Element, id: &str, names: &str) -> String {
    let element = cib.all().find(|element| element.id() == id).unwrap();
    Vec::from_iter(names.split(' ').map(|name| element.get(name))).join(" ")
}

#[test]
fn a_schema_before_3_7_calls_the_promoted_role_master() {
    for (schema, role) in [
        ("pacemaker-2.10", "Master"),
        ("pacemaker-3.6", "Master"),
        ("pacemaker-3.7", "Promoted"),
        ("pacemaker-3.10", "Promoted"),
        ("pacemaker-4.0", "Promoted"),
        ("none", "Promoted"),
    ] {
        let mut cib = cib_with("resources", "");
        cib.set("validate-with", schema);
        managed().hold(&mut cib);
        assert_eq!(
            values(&cib, "ms_not_on_any_host-rule", "role"),
            role,
            "{schema}"
        );
    }
}

#[test]
fn truth_has_all_of_pacemakers_spellings() {
    assert!(["TRUE", "on", "Yes", "y", "1"].into_iter().all(is_true));
    assert!(!["false", "off", "0", ""].into_iter().any(is_true));
}

#[test]
fn a_hold_bans_promotion_everywhere_and_its_release_lifts_no_other_ban() {
    let before = converted(cib_with("resources", ""));
    let mut cib = before.clone();
    managed().hold(&mut cib);
    assert_eq!(
        values(&cib, "ms_not_on_any_host", "rsc resource-discovery"),
        "ms "
    );
    assert_eq!(
        values(&cib, "ms_not_on_any_host-rule", "score"),
        "-INFINITY"
    );
    assert_eq!(
        values(&cib, "ms_not_on_any_host-test", "attribute operation"),
        "#uname defined"
    );
    managed().release(&mut cib);
    assert_eq!(cib, before);
}

#[test]
fn the_node_runs_only_here_until_the_others_are_allowed_and_never_on_a_witness() {
    let mut cib = converted(cib_with("resources", ""));
    assert_eq!(
        values(&cib, "ms_not_on_other_hosts", "resource-discovery"),
        "never"
    );
    assert_eq!(
        values(&cib, "ms_not_on_other_hosts-rule", "score role"),
        "-INFINITY "
    );
    assert_eq!(
        values(&cib, "ms_not_on_other_hosts-test", "operation value"),
        "ne a"
    );
    assert!(managed().bans_other_hosts(&cib));
    managed().allow_other_hosts(&mut cib);
    assert!(!managed().bans_other_hosts(&cib));
    assert_eq!(
        values(
            &cib,
            "ms_not_on_witness0",
            "rsc node score resource-discovery"
        ),
        "ms w -INFINITY never"
    );
}

#[test]
fn on_the_way_back_drbd_runs_everywhere_but_is_promoted_only_here() {
    let mut cib = converted(cib_with("resources", ""));
    managed().promote_only_on(&mut cib, "b");
    assert_eq!(
        values(&cib, "ms_not_on_other_hosts-rule", "role"),
        "Promoted"
    );
    assert_eq!(
        values(&cib, "ms_not_on_other_hosts-test", "operation value"),
        "ne b"
    );
    assert!(!cib.has_value("ms_not_on_witness0"));
}

#[test]
fn a_device_follows_the_promotion_and_its_user_follows_the_device() {
    let cib = converted(cib_with("resources", ""));
    let with = "rsc with-rsc score with-rsc-role";
    let after = "kind first first-action then then-action";
    for (id, names, expected) in [
        ("p_nbd0_with_ms", with, "p_nbd0 ms INFINITY Promoted"),
        ("g_with_p_nbd0", with, "g p_nbd0 INFINITY "),
        (
            "p_nbd0_after_ms",
            after,
            "Mandatory ms promote p_nbd0 start",
        ),
        ("g_after_p_nbd0", after, "Mandatory p_nbd0 start g start"),
        ("fs-d", "value", "/dev/nbd0"),
        (
            "p-monitor-interval-3s",
            "role on-fail timeout",
            "Promoted demote 20s",
        ),
        ("p-monitor-interval-4s", "role on-fail", "Unpromoted "),
    ] {
        assert_eq!(values(&cib, id, names), expected);
    }
}

#[test]
fn only_an_opt_in_cluster_gets_a_location_for_the_device() {
    let cib = |value| {
        let set = format!(r#"<set><nvpair name="symmetric-cluster" value="{value}"/></set>"#);
        converted(cib_with("crm_config", &set))
    };
    assert!(!cib("true").has_value("p_nbd0_anywhere"));
    assert_eq!(
        values(&cib("false"), "p_nbd0_anywhere", "rsc resource-discovery"),
        "p_nbd0 always"
    );
    assert_eq!(values(&cib("false"), "p_nbd0_anywhere-rule", "score"), "0");
}

#[test]
fn the_attribute_agent_stays_while_something_else_needs_it() {
    let obsolete = |xml| {
        managed()
            .obsolete(&cib_with("resources", xml), "r0")
            .join(" ")
    };
    let all = "attr-clone attr score attr-first";
    assert_eq!(obsolete(""), all);
    assert_eq!(
        obsolete(r#"<primitive id="p1" provider="linbit" type="drbd"/>"#),
        "score"
    );
    let mixed = r#"<group id="m"><primitive id="x" provider="linbit" type="drbd-attr"/><primitive id="y"/></group>"#;
    assert_eq!(obsolete(mixed), all);
}

#[test]
fn the_fencing_constraint_of_drbd_and_sets_with_its_agent_are_obsolete() {
    let xml = [
        r#"<rsc_location id="drbd-fence-by-handler-r0-ms"/>"#,
        r#"<rsc_location id="drbd-fence-by-handler-r1-ms"/>"#,
        r#"<rsc_order id="set"><resource_ref id="attr-clone"/></rsc_order>"#,
        r#"<rsc_colocation id="with" rsc="g" with-rsc="attr"/>"#,
        r#"<rsc_order id="then" first="g" then="attr"/>"#,
    ];
    let obsolete = managed().obsolete(&cib_with("constraints", &xml.concat()), "r0");
    assert_eq!(
        obsolete[4..],
        ["drbd-fence-by-handler-r0-ms", "set", "with", "then"]
    );
}

#[test]
fn followers_come_after_the_clone_in_an_order_and_are_no_clones() {
    let refs = ["fs", "ms", "attr-clone", "g"]
        .map(|id| format!(r#"<resource_ref id="{id}"/>"#))
        .concat();
    let xml = format!("<rsc_order>{refs}</rsc_order><rsc_colocation>{refs}</rsc_colocation>");
    assert_eq!(
        managed().followers(&cib_with("constraints", &xml)),
        ["lvm", "g"]
    );
}

#[test]
fn the_node_is_found_by_its_config_and_must_be_a_clone() {
    let cib = converted(cib_with("resources", ""));
    let found = |file: &str| Managed::find(&cib, "r0", &|config| config == Some(file)).unwrap();
    assert_eq!(
        [found("pbx.toml"), found("other.toml")],
        [Some(managed()), None]
    );
    let grouped = Element::parse(&CIB.replace("master", "group")).unwrap();
    assert!(Managed::find(&grouped, "r0", &|_| true).is_err());
}

#[test]
fn a_user_that_was_added_since_gets_the_device_of_drbd_and_other_devices_stay() {
    let saved = cib_with(
        "resources",
        r#"<primitive id="q_nbd0" provider="replicator" type="nbd"/>"#,
    );
    let mut cib = converted(saved.clone());
    cib.append(
        "resources",
        &Element::new("nvpair", &[("id", "new"), ("value", "/dev/nbd0")]),
    );
    managed().restore(&mut cib, &saved, "r0", &|volume| {
        Some(format!("drbd of {volume}"))
    });
    assert_eq!(values(&cib, "new", "value"), "drbd of db");
    assert_eq!(values(&cib, "fs-d", "value"), "LABEL=pbx");
    assert!(cib.has_value("q_nbd0") && !cib.has_value("p_nbd0"));
}
