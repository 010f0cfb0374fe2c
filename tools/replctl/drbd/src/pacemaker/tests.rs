use super::*;
#[test]
fn only_the_clone_and_the_nodes_must_be_managed() {
    let managed = Managed {
        primitive: "p".to_owned(),
        clone: "ms".to_owned(),
    };
    let template = r#"<cib><nodes><node id="1" uname="a">NODE</node></nodes>
<resources><clone id="other">OTHER</clone><clone id="ms"><primitive>OWN</primitive></clone></resources></cib>"#;
    for (place, name, value, expected) in [
        ("OWN", "is-managed", "false", Some("ms")),
        ("OWN", "is-managed", "true", None),
        ("OWN", "maintenance", "on", Some("ms")),
        ("NODE", "maintenance", "true", Some("a")),
        ("NODE", "maintenance", "false", None),
        ("OTHER", "maintenance", "true", None),
    ] {
        let pair = format!(r#"<nvpair name="{name}" value="{value}"/>"#);
        let cib = Element::parse(&template.replace(place, &pair)).unwrap();
        assert_eq!(unmanaged(&cib, &managed), expected, "{place} {pair}");
    }
}

#[test]
fn maintenance_mode_is_on_only_if_its_property_is_true() {
    for (name, value, is_on) in [
        ("maintenance-mode", "yes", true),
        ("maintenance-mode", "false", false),
        ("stonith-enabled", "true", false),
    ] {
        let xml = format!(
            r#"<crm_config><set><nvpair name="{name}" value="{value}"/></set></crm_config>"#
        );
        assert_eq!(
            is_in_maintenance(&Element::parse(&xml).unwrap()),
            is_on,
            "{xml}"
        );
    }
}

#[test]
fn a_repeated_switch_promotes_only_while_pacemaker_does_not() {
    use crate::migration::tests::{migration, texts};
    let site = repl_testing::Site::new("a");
    let drbd = r#"<primitive provider="linbit" type="drbd"><instance_attributes>
<nvpair name="drbd_resource" value="r0"/></instance_attributes></primitive>"#;
    let held =
        r#"<crm_config><set><nvpair name="maintenance-mode" value="true"/></set></crm_config>"#;
    for (xml, first, count) in [
        (drbd, "start repld, and promote it", 3),
        (held, "start repld, and promote it", 2),
        ("<cib/>", "start repld", 2),
    ] {
        let texts =
            texts(|actions| end_switch(actions, &migration(&site), &Element::parse(xml).unwrap()));
        assert_eq!((texts[0].as_str(), texts.len()), (first, count));
    }
}
