//! The verdict on a standby that lacks software.

use crate::admin::Health;
use crate::admin::facts::needs::{Equipment, Need};
use crate::admin::facts::topics::EQUIPMENT;
use crate::fixtures::scene::Scene;

pub(super) fn equip(scene: &mut Scene, host: &str, needs: &[&Need], lacks: &[&Need]) {
    let [needs, lacks] = [needs, lacks].map(|all| all.iter().copied().cloned().collect());
    let facts = scene.report(host).facts.get_or_insert_default();
    facts.set(&EQUIPMENT, Ok(Equipment { needs, lacks }));
}

#[test]
fn a_lack_counts_only_if_the_active_host_or_the_standby_itself_knows_the_need() {
    let client = &Need::Program("nbdfuse".into());
    for (of_active, of_standby, is_unfit) in [
        (&[client][..], &[][..], true),
        (&[], &[client], true),
        (&[], &[], false),
    ] {
        let mut scene = Scene::new("abw");
        equip(&mut scene, "a", of_active, &[]);
        equip(&mut scene, "b", of_standby, &[client]);
        let verdict = scene.verdict();
        assert_eq!(verdict.health == Health::Degraded, is_unfit);
        assert_eq!(verdict.stop_of("a").is_allowed(), !is_unfit);
        for words in ["b lacks the program nbdfuse", "libnbd-bin"] {
            assert_eq!(verdict.text.contains(words), is_unfit, "{}", verdict.text);
        }
    }
}

#[test]
fn a_host_without_that_fact_gets_no_word_about_its_software() {
    let mut scene = Scene::new("abw");
    equip(&mut scene, "a", &[&Need::Unit("pbx.service".into())], &[]);
    scene.report("b").facts.get_or_insert_default();
    let verdict = scene.verdict();
    assert_eq!(verdict.health, Health::Ok);
    assert!(
        verdict
            .causes
            .iter()
            .all(|cause| !cause.text.contains("programs"))
    );
}
