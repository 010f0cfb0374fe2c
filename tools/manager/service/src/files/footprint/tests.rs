mod needs;

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use repl_cluster::admin::Severity;
use repl_cluster::host::path_watch::PathWatch;
use repl_cluster::manager::config::service::ServiceConfig;

use super::*;
use crate::files::class::{Class, Site};

#[test]
fn paths_are_found_in_any_syntax_but_not_in_comments_or_as_output() {
    let text = "\u{feff}key => /a ; /no\r\n#include \"/b\"\n# /no\n;x=/no\nEnvironmentFile=-/c\n\
                same => n,System(/d >> /no 2>/no)\nurl = http://no/no\n<file>/e</file>\n";
    let mut found = named::paths(text);
    found.remove(Path::new("/file"));
    assert_eq!(
        Vec::from_iter(found),
        ["/a", "/b", "/c", "/d", "/e"].map(Path::new)
    );
}

#[test]
fn only_a_difference_with_an_effect_counts() {
    let dir = tempfile::tempdir().unwrap();
    let look = |text: &str, mode| {
        let file = dir.path().join("x");
        std::fs::write(&file, text).unwrap();
        std::fs::set_permissions(&file, PermissionsExt::from_mode(mode)).unwrap();
        Looks::default().at(&file).unwrap()
    };
    let agrees =
        |text, mode| look("a = 1\n", 0o644).agrees_with(&look(text, mode), &Reason::Listed);
    assert!(agrees("\u{feff}# why\r\n\r\na = 1\r\n", 0o664));
    for (text, mode) in [
        ("a = 2\n", 0o644),
        ("a = 1\n#include b\n", 0o644),
        ("a = 1\n", 0o600),
        ("a = 1\n", 0o755),
    ] {
        assert!(!agrees(text, mode), "{text} {mode:o}");
    }
}

#[test]
fn the_accounts_and_keys_of_a_host_are_local_whatever_the_config_or_a_peer_says() {
    let cluster = repl_testing::Site::new("ab");
    let service = ServiceConfig {
        compare: vec!["/etc".into(), "/opt".into()],
        ..ServiceConfig::default()
    };
    let (site, mut model) = (
        Site {
            node: cluster.node(),
            service: &service,
        },
        Footprint::default(),
    );
    model.host = "pbx-b".into();
    for path in [
        "/etc/shadow-",
        "/etc/ssh/ssh_host_rsa_key",
        "/opt/x/.ssh/id",
        "/etc/replicator/secret",
        "/opt/../etc/passwd",
    ] {
        let look = Some(Look::Link("x".into()));
        model.files.insert(
            path.into(),
            Item {
                reason: Reason::Listed,
                package: None,
                look,
                is_edited: false,
                is_fixed: true,
            },
        );
    }
    assert_eq!(
        Examiner::default().compare(&cluster.config, site, &model, &PathWatch::default()),
        []
    );
    assert!(matches!(
        site.class_of("/var/spool/exim4/input/x".as_ref()),
        Class::Local(_)
    ));
}

#[test]
fn a_file_stays_needed_on_a_host_that_lacks_it_but_not_after_its_removal() {
    let (cluster, dir) = (repl_testing::Site::new("ab"), tempfile::tempdir().unwrap());
    let (file, service) = (
        dir.path().join("odd"),
        ServiceConfig {
            compare: vec![dir.path().into()],
            ..ServiceConfig::default()
        },
    );
    let [a, b] = [0, 1].map(|index| Site {
        node: &cluster.config.nodes[index],
        service: &service,
    });
    let (mut examiner, watch) = (Examiner::default(), PathWatch::default());
    std::fs::write(&file, "x").unwrap();
    let on_a = examiner.footprint(
        a,
        &Footprint::default(),
        vec![(file.clone(), Sighting::default())],
        &watch,
    );
    assert_eq!(examiner.compare(&cluster.config, b, &on_a, &watch), []);

    std::os::unix::fs::symlink(".", dir.path().join("bin")).unwrap();
    let alias = dir.path().join("bin/odd");
    assert!(
        !examiner
            .footprint(a, &on_a, vec![(alias.clone(), Sighting::default())], &watch)
            .files
            .contains_key(&alias)
    );

    std::fs::remove_file(&file).unwrap();
    assert_eq!(
        examiner.compare(&cluster.config, b, &on_a, &watch)[0].severity,
        Severity::Degraded
    );
    assert_eq!(
        examiner.footprint(b, &on_a, Vec::new(), &watch).files[&file].look,
        Some(Look::Missing)
    );
    assert!(
        !examiner
            .footprint(a, &on_a, Vec::new(), &watch)
            .files
            .contains_key(&file)
    );

    let on_b = examiner.footprint(b, &on_a, Vec::new(), &watch);
    std::fs::write(&file, "the only copy").unwrap();
    let advice = examiner
        .compare(&cluster.config, a, &on_b, &watch)
        .remove(0)
        .advice;
    assert!(advice.iter().all(|step| step.loses.is_none()), "{advice:?}");
}

#[test]
fn the_target_of_a_carried_link_stays_needed_on_a_host_that_lacks_it() {
    let (cluster, dir) = (repl_testing::Site::new("ab"), tempfile::tempdir().unwrap());
    let [link, target] = ["link", "target"].map(|name| dir.path().join(name));
    let service = ServiceConfig {
        carry: vec![link.clone()],
        compare: vec![dir.path().into()],
        ..ServiceConfig::default()
    };
    let [a, b] = [0, 1].map(|index| Site {
        node: &cluster.config.nodes[index],
        service: &service,
    });
    let survey =
        |site, last| Examiner::default().footprint(site, last, Vec::new(), &PathWatch::default());
    std::fs::create_dir(&target).unwrap();
    std::os::unix::fs::symlink("target", link).unwrap();
    let none = Footprint::default();
    let on_a = survey(a, &none);
    std::fs::remove_dir(&target).unwrap();
    assert_eq!(survey(b, &on_a).files[&target].look, Some(Look::Missing));
}

#[test]
fn only_a_file_that_cannot_be_read_is_a_fault() {
    repl_testing::alone(|| {
        let (mut examiner, dir) = (Examiner::default(), tempfile::tempdir().unwrap());
        std::os::unix::fs::symlink(".", dir.path().join("link")).unwrap();
        assert_eq!(examiner.look_at(&dir.path().join("x")), Some(Look::Missing));
        assert_eq!(examiner.look_at(&dir.path().join("link/x")), None);
        assert!(examiner.fault().is_none() && examiner.is_reliable());
        repl_testing::without_descriptors(|| examiner.look_at(dir.path()));
        assert!(examiner.fault().is_some() && !examiner.is_reliable());
    });
}
