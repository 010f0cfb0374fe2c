use std::fs;

use tempfile::TempDir;

use super::*;

/// Installs the shipped unit in a temporary directory.
fn installed() -> TempDir {
    let dir = TempDir::new().unwrap();
    let unit = include_str!("../../../../tools/systemd/repld@.service");
    fs::write(dir.path().join("repld@.service"), unit).unwrap();
    dir
}

fn drop_in(units: &TempDir, file: &str, lines: &str) {
    let file = units.path().join(file);
    fs::create_dir_all(file.parent().unwrap()).unwrap();
    fs::write(file, format!("[Service]\r\n{lines}\r\n")).unwrap();
}

fn config(file: &str, data_dir: &str, run_dir: &str, store: &str) -> Config {
    let text = format!(
        "resource = 'pbx'\njournal = {{ size = '16MiB' }}\n\
         volume = [{{ name = 'db', size = '1MiB', store = '{store}' }}]\n\
         [[node]]\nname = 'a'\naddress = '127.0.0.1:1'\n\
         data_dir = '{data_dir}'\nrun_dir = '{run_dir}'\n"
    );
    Config::parse(Path::new(file), &text).unwrap()
}

const FILE: &str = "/etc/replicator/pbx.toml";
const DATA: &str = "/var/lib/replicator/pbx";
const RUN: &str = "/run/replicator/pbx";

fn conflicts(units: &TempDir, data_dir: &str, run_dir: &str, store: &str) -> String {
    let config = config(FILE, data_dir, run_dir, store);
    let sandbox = Sandbox::load(&[units.path().to_owned()], &config).unwrap();
    sandbox.conflicts(&config, &config.nodes[0]).join("\n")
}

#[test]
fn the_suggested_drop_in_resolves_each_conflict() {
    assert_eq!(conflicts(&installed(), DATA, RUN, "/dev/vg0/db"), "");
    for (data_dir, run_dir, store, line) in [
        ("/srv/pbx", RUN, "/dev/x", "`ReadWritePaths=/srv/pbx`"),
        ("/srv/a b", RUN, "/dev/x", "=\"/srv/a b\"`"),
        (DATA, "/run/pbx", "/dev/x", "`RuntimeDirectory=pbx`"),
        (DATA, RUN, "/srv/big/db.img", "`ReadWritePaths=/srv/big`"),
        ("/home/pbx", RUN, "/dev/x", "`ProtectHome=read-only`"),
        ("/var/tmp/pbx", RUN, "/dev/x", "`PrivateTmp=no`"),
    ] {
        let units = installed();
        let message = conflicts(&units, data_dir, run_dir, store);
        assert!(message.contains(line), "{message}");
        let lines: Vec<_> = message.split('`').skip(3).step_by(2).collect();
        drop_in(&units, "repld@pbx.service.d/a.conf", &lines.join("\n"));
        assert_eq!(conflicts(&units, data_dir, run_dir, store), "");
    }
}

#[test]
fn drop_ins_apply_as_in_systemd() {
    let units = installed();
    let passes = || conflicts(&units, "/srv/pbx", RUN, "/dev/x").is_empty();
    drop_in(&units, "repld@mail.service.d/a.conf", "ProtectSystem=no");
    drop_in(&units, "repld@pbx.service.d/a.bak", "ProtectSystem=no");
    drop_in(&units, "repld@.service.d/a.conf", "ReadWritePaths=/srv/pb");
    assert!(!passes());
    let continued = "ReadWritePaths=/a \\\n  -/srv/%i";
    drop_in(&units, "repld@.service.d/b.conf", continued);
    assert!(passes());
    drop_in(&units, "repld@pbx.service.d/c.conf", "ReadWritePaths=");
    assert!(!passes());
    drop_in(&units, "service.d/d.conf", "ProtectSystem=full");
    assert!(passes());
}

#[test]
fn a_config_that_no_unit_starts_has_no_sandbox() {
    let config = config("/srv/pbx.toml", "/srv/pbx", RUN, "/dev/x");
    assert!(Sandbox::load(&[installed().path().to_owned()], &config).is_none());
}

#[test]
fn mail_through_the_spool_needs_a_drop_in() {
    let units = installed();
    let script = units.path().join("notify");
    let conflict = |body: &str| {
        fs::write(&script, format!("#!/bin/sh\n{body}\n")).unwrap();
        let config = config(FILE, DATA, RUN, "/dev/x");
        let sandbox = Sandbox::load(&[units.path().to_owned()], &config).unwrap();
        sandbox.mail_conflict(&script)
    };
    assert_eq!(conflict("# | mail\ncurl --mail-rcpt root smtp://x"), None);
    let mails = "echo \"$1\" |\n  /usr/bin/mail -s fault root";
    let message = conflict(mails).unwrap();
    let lines: Vec<_> = message.split('`').skip(3).step_by(2).collect();
    drop_in(&units, "repld@pbx.service.d/a.conf", &lines.join("\n"));
    assert_eq!(conflict(mails), None);
}
