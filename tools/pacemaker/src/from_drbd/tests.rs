use super::*;
use crate::cib::is_true;

const CIB: &str = r#"<cib validate-with="pacemaker-3.9"><configuration><crm_config/><resources>
<clone id="attr-clone"><primitive id="attr" provider="linbit" type="drbd-attr"/></clone>
<master id="ms"><primitive id="p" class="ocf" provider="linbit" type="drbd">
 <instance_attributes id="p-i"><nvpair id="p-r" name="drbd_resource" value="r0"/></instance_attributes>
 <meta_attributes id="p-m"><nvpair id="p-role" name="target-role" value="Started"/></meta_attributes>
</primitive></master><!-- the service -->
<group id="g"><primitive id="fs" provider="heartbeat" type="Filesystem" description="a &amp; &quot;b&quot;">
 <instance_attributes id="fs-i"><nvpair id="fs-d" name="device" value="LABEL=pbx"/></instance_attributes>
</primitive></group><primitive id="lvm" provider="heartbeat" type="LVM-activate"/></resources><constraints>
<rsc_location id="score" rsc="g"><rule id="r1" score-attribute="drbd-promotion-score-r0"/></rsc_location>
<rsc_location id="ms_not_on_quorum" rsc="g"><rule id="r2" score-attribute="drbd-promotion-score-r01"/></rsc_location>
<rsc_order id="attr-first" first="attr-clone" then="g"/>
<rsc_order id="o" first="ms" first-action="promote" then="lvm"/>
</constraints></configuration><status/></cib>"#;

#[test]
fn the_way_back_undoes_the_conversion_and_keeps_later_changes() {
    let old = Element::parse(CIB).unwrap();
    assert_eq!(Element::parse(&old.to_string()).unwrap(), old);
    assert_eq!(Managed::find(&old, "r1", &|_| true).unwrap(), None);
    let managed = Managed::find(&old, "r0", &|_| true).unwrap().unwrap();
    let volume = |device: &str, uses: &[&str]| Volume {
        parameters: Vec::new(),
        device: device.to_owned(),
        uses: uses.iter().map(|id| (*id).to_owned()).collect(),
    };
    let target = Target {
        resource: "r0".to_owned(),
        parameters: Vec::new(),
        me: "a.example.org".to_owned(),
        witnesses: vec!["c".to_owned()],
        volumes: vec![volume("/dev/nbd0", &["fs-d"]), volume("/dev/nbd1", &[])],
    };
    let mut new = old.clone();
    managed.hold(&mut new);
    managed.convert(&mut new, &target);
    let ids = |tag| Vec::from_iter(new.section(tag).iter().map(Element::id)).join(" ");
    assert_eq!(ids("resources"), "ms  g lvm p_nbd0 p_nbd1");
    assert_eq!(
        ids("constraints"),
        "ms_not_on_quorum o p_nbd0_with_ms p_nbd0_after_ms g_with_p_nbd0 g_after_p_nbd0 p_nbd1_with_ms \
         p_nbd1_after_ms lvm_with_p_nbd1 lvm_after_p_nbd1 ms_not_on_other_hosts ms_not_on_witness0"
    );
    assert!(!has_drbd(&new, "r0") && !new.has_value("LABEL=pbx") && new.has_value("Started"));
    assert_eq!(
        Managed::find(&new, "r0", &|_| true).unwrap().unwrap(),
        managed
    );

    let later = Element::new("primitive", &[("id", "later")]);
    new.append("resources", &later);
    managed.restore(&mut new, &old, "r0", &|_| None);
    managed.remove_bans(&mut new);
    let mut expected = old;
    expected.append("resources", &later);
    assert_eq!(new.to_string(), expected.to_string());
}

#[test]
fn a_resource_that_uses_the_volume_is_found_unless_it_is_stopped() {
    let stop = r#"<meta_attributes><nvpair name="target-role" value="Stopped"/></meta_attributes>"#;
    let user = |xml: &str| {
        let cib = Element::parse(xml).unwrap();
        user_of(&cib, &|value| value == "LABEL=pbx").map(str::to_owned)
    };
    assert_eq!(user(CIB).as_deref(), Some("fs"));
    assert_eq!(user(&CIB.replace("LABEL=pbx", "LABEL=other")), None);
    for before in ["<primitive id=\"fs\"", "<instance_attributes id=\"fs-i\""] {
        assert_eq!(user(&CIB.replace(before, &format!("{stop}{before}"))), None);
    }
}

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
fn on_the_way_back_a_single_drbd_attr_starts_here_until_the_others_are_allowed() {
    let single = r#"<primitive id="one" provider="linbit" type="drbd-attr"/>"#;
    let before = cib_with("resources", single);
    let lifts = [Managed::allow_other_hosts, Managed::remove_bans];
    for lift in lifts {
        let mut cib = before.clone();
        // An interrupted way back is repeated.
        managed().promote_only_on(&mut cib, "b");
        managed().promote_only_on(&mut cib, "b");
        let added = &cib.section("constraints")[before.section("constraints").len()..];
        let added = Vec::from_iter(added.iter().map(|c| values(&cib, c.id(), "rsc node score")));
        assert_eq!(added, ["ms  ", "one b INFINITY"]);
        lift(&managed(), &mut cib);
        assert_eq!(cib, before);
    }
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
