use tempfile::TempDir;

use super::*;
use crate::Disk;

/// The lines `enabled UNIT`, `active UNIT` and `PROPERTY UNIT OTHER`.
impl Units for Vec<&str> {
    fn is_enabled(&self, unit: &str) -> Result<bool, Failure> {
        Ok(self.contains(&&*format!("enabled {unit}")))
    }

    fn is_active(&self, unit: &str) -> Result<bool, Failure> {
        Ok(self.contains(&&*format!("active {unit}")))
    }

    fn related(&self, unit: &str, properties: &[Property]) -> Result<Vec<String>, Failure> {
        let starts = Vec::from_iter(properties.iter().map(|name| format!("{name:?} {unit} ")));
        let other = |line: &&str| {
            starts
                .iter()
                .find_map(|start| Some(line.strip_prefix(start)?.to_owned()))
        };
        Ok(self.iter().filter_map(other).collect())
    }
}

fn root_with(files: &[(&str, &str)]) -> TempDir {
    let root = TempDir::new().unwrap();
    for (name, text) in files {
        let file = root.path().join(name);
        std::fs::create_dir_all(file.parent().unwrap()).unwrap();
        std::fs::write(file, text).unwrap();
    }
    root
}

/// Returns the obstacles for the resource `pbx-data`, whose `/dev/drbd900` is mounted on `/srv/pbx`.
fn obstacles(files: &[(&str, &str)], units: &[&str]) -> Vec<String> {
    let root = root_with(files);
    let disks = [Disk {
        number: 0,
        minor: 900,
        path: root.path().join("disk"),
    }];
    let search = Search {
        root: root.path(),
        units: &units.to_vec(),
        resource: "pbx-data",
        sources: &Sources::new("pbx-data", &disks),
        targets: vec!["/srv/pbx".into()],
        service: &["pbx.service".into()],
    };
    Vec::from_iter(search.obstacles().unwrap().iter().map(Problem::to_string))
}

/// Checks that there is one obstacle with these words, or none if they are empty.
#[track_caller]
fn assert_finds(files: &[(&str, &str)], units: &[&str], words: &str) {
    let found = obstacles(files, units);
    assert_eq!(
        found.len(),
        usize::from(!words.is_empty()),
        "{files:?} {units:?}: {found:?}"
    );
    assert!(found.iter().all(|text| text.contains(words)), "{found:?}");
}

#[test]
fn a_resource_has_the_name_in_a_unit_that_systemd_gives_it() {
    for (resource, unit) in [
        ("r0", "drbd@r0.target"),
        ("pbx-data", r"drbd@pbx\x2ddata.target"),
        (".a.b_c+", r"drbd@\x2ea.b_c\x2b.target"),
    ] {
        assert_eq!(instance("drbd@.target", resource), unit);
    }
}

#[test]
fn the_boot_units_are_the_one_of_all_resources_and_the_one_of_this_resource() {
    let units = vec![
        "enabled drbd.service",
        r"enabled drbd@pbx\x2ddata.target",
        "enabled drbd@pbx-data.target",
        "enabled drbd@r1.target",
    ];
    let found = boot::enabled(&units, "pbx-data").unwrap();
    assert_eq!(
        boot::command("disable", &found).unwrap(),
        r"systemctl disable drbd.service 'drbd@pbx\x2ddata.target' drbd@pbx-data.target"
    );
    assert_eq!(
        boot::enabled(&units, "r1").unwrap(),
        ["drbd.service", "drbd@r1.target"]
    );
    assert_eq!(boot::command("disable", &[]), None);
    assert_finds(&[], &units, "");
}

const PROMOTER: &str = "[[promoter]]\n[promoter.resources.pbx-data]\nstart = [\"pbx.service\"]\n";

#[test]
fn a_promoter_counts_on_a_standby_too_until_its_snippet_is_disabled() {
    let (snippet, config) = ("etc/drbd-reactor.d/pbx.toml", "etc/drbd-reactor.toml");
    let disable = "drbd-reactorctl disable pbx`";
    assert_finds(&[(snippet, PROMOTER)], &[], disable);
    assert_finds(&[(snippet, "[promoter.resources.pbx-data")], &[], disable);
    assert_finds(
        &[
            (config, "snippets = \"/opt/s\""),
            ("opt/s/pbx.toml", PROMOTER),
        ],
        &[],
        disable,
    );
    assert_finds(&[(config, PROMOTER)], &[], "from /etc/drbd-reactor.toml");
    assert_finds(&[(snippet, &PROMOTER.replace("data", "data2"))], &[], "");
    assert_finds(&[(config, "# [promoter.resources.pbx-data]")], &[], "");
    let disabled = [("etc/drbd-reactor.d/pbx.toml.disabled", PROMOTER)];
    assert_finds(&disabled, &[], "");
    assert_finds(
        &disabled,
        &[r"active drbd-services@pbx\x2ddata.target"],
        "drbd-reactor",
    );
    let name = |files| reactor::disabled_snippet(root_with(files).path(), "pbx-data");
    assert_eq!((name(&disabled), name(&[])), (Some("pbx".into()), None));
}

#[test]
fn the_drop_ins_of_a_disabled_promoter_count_and_its_emptied_target_does_not() {
    // drbd-reactor 1.11 leaves these until the next boot.
    let drop_ins = [
        (
            "run/systemd/system/pbx.service.d/reactor.conf",
            r"BindsTo = drbd-promote@pbx\x2ddata.service",
        ),
        (
            r"run/systemd/system/drbd-services@pbx\x2ddata.target.d/reactor.conf",
            "Requires = pbx.service",
        ),
        (
            "run/systemd/system/other.service.d/reactor.conf",
            "BindsTo = drbd-promote@r1.service",
        ),
        ("run/systemd/system/transient.service", ""),
    ];
    let files =
        r"rm 'drbd-services@pbx\x2ddata.target.d'/reactor*.conf pbx.service.d/reactor*.conf)";
    assert_finds(&drop_ins, &[], files);
    let target = [
        r"active drbd-services@pbx\x2ddata.target",
        r"BindsTo drbd-services@pbx\x2ddata.target drbd-promote@pbx\x2ddata.service",
        r"Requires drbd-services@pbx\x2ddata.target pbx.service",
    ];
    assert_finds(&drop_ins[2..], &target, "runs the service");
    assert_finds(&drop_ins[2..], &target[..2], "");
}

#[test]
fn a_unit_that_promotes_drbd_or_depends_on_it_is_named() {
    for (unit, words) in [
        (
            r"enabled drbd-promote@pbx\x2ddata.service",
            "starts DRBD at boot",
        ),
        (
            r"enabled drbd-services@pbx\x2ddata.target",
            "starts DRBD at boot",
        ),
        (r"enabled drbd@pbx\x2ddata.service", "starts DRBD at boot"),
        (
            r"enabled drbd-lvchange@pbx\x2ddata.service",
            "let LVM activate",
        ),
        (
            r"RequiredBy drbd-promote@pbx\x2ddata.service db.service",
            "db.service depends on",
        ),
        (
            r"WantedBy drbd@pbx\x2ddata.target db.target",
            "db.target depends on",
        ),
        (
            r"BindsTo pbx.service drbd-promote@pbx\x2ddata.service",
            "pbx.service depends on",
        ),
        (r"BindsTo pbx.service drbd-promote@r1.service", ""),
        (r"WantedBy drbd@pbx\x2ddata.target multi-user.target", ""),
        (
            r"WantedBy drbd@pbx\x2ddata.target drbd-configured.target",
            "",
        ),
        (
            r"RequiredBy drbd@pbx\x2ddata.service drbd@pbx\x2ddata.target",
            "",
        ),
    ] {
        assert_finds(&[], &[unit], words);
    }
}

#[test]
fn linstor_and_heartbeat_count_only_for_their_own_resources() {
    let file = [("var/lib/linstor.d/pbx-data.res", "resource")];
    for state in [
        "active linstor-satellite.service",
        "enabled linstor-satellite.service",
    ] {
        assert_finds(&file, &[state], "LINSTOR");
        assert_finds(&[], &[state], "");
    }
    assert_finds(&file, &[], "");
    for (line, words) in [
        ("a drbddisk::pbx-data pbx", "Heartbeat"),
        ("a drbddisk pbx", "Heartbeat"),
        ("a drbddisk::r1 pbx", ""),
        ("# a drbddisk::pbx-data pbx", ""),
    ] {
        assert_finds(&[("etc/ha.d/haresources", line)], &[], words);
    }
}

#[test]
fn a_mount_without_the_operator_would_promote_drbd() {
    for (line, words) in [
        ("/dev/drbd900 /mnt ext4 nofail", "add the option noauto"),
        ("/dev/drbd900 /mnt ext4", "add the option noauto"),
        ("LABEL=x /srv/pbx ext4 defaults", "add the option noauto"),
        (
            "/dev/drbd900 /mnt ext4 noauto,x-systemd.automount",
            "option x-systemd.automount",
        ),
        (
            "/dev/drbd900 /mnt ext4 noauto,x-systemd.wanted-by=a.target",
            "option x-systemd.wanted-by",
        ),
        ("/dev/drbd900 /mnt ext4 noauto", ""),
        ("#/dev/drbd900 /srv/pbx ext4 defaults", ""),
        ("/dev/drbd901 /mnt ext4 defaults", ""),
    ] {
        assert_finds(&[("etc/fstab", line)], &[], words);
    }
    let text = "[Mount]\nWhat = /dev/drbd/by-res/pbx-data/0\nWhere=/mnt\n";
    let unit = [("etc/systemd/system/mnt.mount", text)];
    assert_finds(&unit, &["enabled mnt.mount"], "systemctl disable mnt.mount");
    assert_finds(
        &unit,
        &["enabled mnt.automount"],
        "systemctl disable mnt.automount",
    );
    assert_finds(&unit, &[], "");
    assert_finds(
        &[(unit[0].0, &text.replace("pbx-data", "r1"))],
        &["enabled mnt.mount"],
        "",
    );
}
