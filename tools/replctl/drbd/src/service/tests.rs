use repl_testing::Site;

use super::*;
use crate::migration::tests::{migration, texts};

fn mounted(volume: &str, fsroot: &str, fstype: &str) -> Mount {
    Mount {
        volume: volume.to_owned(),
        target: format!("/srv/{volume}"),
        fstype: fstype.to_owned(),
        options: "rw".to_owned(),
        fsroot: fsroot.to_owned(),
        source: "device".to_owned(),
    }
}

fn with_disk(site: &Site) -> Migration<'_> {
    let mut migration = migration(site);
    let disk = Disk {
        number: 0,
        minor: 900,
        path: site.path("disk"),
    };
    migration.volumes.push(("db".to_owned(), disk));
    migration
        .record
        .service
        .devices
        .insert("db".into(), "/dev/nbd3".into());
    migration
}

#[test]
fn a_bind_mount_needs_an_earlier_mount_of_its_own_file_system() {
    let site = Site::new("a");
    let (whole, part) = (mounted("db", "/", "ext4"), mounted("db", "/etc", "ext4"));
    for (mounts, is_refused) in [
        (vec![whole.clone(), part.clone()], false),
        (vec![mounted("db", "/subvolume", "btrfs")], false),
        (vec![part.clone(), whole], true),
        (vec![mounted("rec", "/", "ext4"), part.clone()], true),
        (vec![mounted("db", "/etc/pbx", "btrfs"), part], true),
    ] {
        let mut migration = migration(&site);
        migration.record.service.mounts = mounts;
        let refusal =
            check_mounts(&migration).is_err_and(|why| why.to_string().contains("bind mount"));
        assert_eq!(refusal, is_refused, "{:?}", migration.record.service.mounts);
    }
}

#[test]
fn a_service_starts_in_the_reverse_order_of_its_stop() {
    let site = Site::new("a");
    let mut migration = with_disk(&site);
    let both = |migration: &Migration<'_>, side| {
        texts(|actions| {
            stop(actions, migration, side);
            start(actions, migration, side);
        })
        .join("; ")
    };
    assert_eq!(both(&migration, Side::Drbd), "");
    migration.record.service.units.push("pbx".to_owned());
    assert_eq!(both(&migration, Side::Drbd), "stop pbx; start pbx");
    migration
        .record
        .service
        .mounts
        .push(mounted("db", "/", "ext4"));
    assert_eq!(
        both(&migration, Side::Replicator),
        "stop pbx; unmount /srv/db; detach the volumes; attach db as /dev/nbd3; \
             mount /srv/db; start pbx"
    );
}

#[test]
fn each_side_has_its_own_devices() {
    let site = Site::new("a");
    let found =
        [Side::Drbd, Side::Replicator].map(|side| devices(&with_disk(&site), side).remove(0).1);
    assert_eq!(found, ["/dev/drbd900", "/dev/nbd3"]);
}

#[test]
fn each_volume_needs_one_absolute_device_of_its_own() {
    let site = Site::new("a");
    let mut migration = with_disk(&site);
    migration.volumes.push(migration.volumes[0].clone());
    let (a, b) = (site.path("one"), site.path("two"));
    for given in [
        vec![a.clone()],
        vec![a.clone(), a.clone()],
        vec![a.clone(), "two".into()],
        vec![a.clone(), b, a],
    ] {
        let refused = choose_devices(&mut migration, &given, &|_| false);
        assert!(matches!(refused, Err(Failure::Usage(_))), "{given:?}");
    }
}

#[test]
fn a_source_is_a_path_or_a_tag_with_or_without_quotes() {
    let site = Site::new("a");
    let migration = with_disk(&site);
    let sources = Sources {
        tags: vec!["LABEL=pbx".to_owned()],
        ..Sources::of(&migration)
    };
    let texts = ["/dev/drbd900", "LABEL=pbx", "LABEL=\"pbx\"", "LABEL=pbx2"];
    assert_eq!(
        texts.map(|text| sources.contains(text)),
        [true, true, true, false]
    );
    assert!(is_same("/no-such-device", "/no-such-device") && !is_same("tmpfs", "tmpfs"));
}
