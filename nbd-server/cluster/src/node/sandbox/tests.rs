use std::fs;

use tempfile::TempDir;

use super::*;

/// Installs the shipped unit in a temporary directory.
fn installed() -> TempDir {
    let dir = TempDir::new().unwrap();
    let unit = include_str!("../../../../../tools/packaging/systemd/repld@.service");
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

/// Returns the sandbox of a unit that has only these settings.
fn sandbox_with(lines: &str) -> Sandbox {
    let units = TempDir::new().unwrap();
    let lines = format!(
        "ExecStart=repld --config={FILE}\n{}",
        lines.replace(' ', "\n")
    );
    drop_in(&units, "repld@.service", &lines);
    Sandbox::load(
        &[units.path().to_owned()],
        &config(FILE, DATA, RUN, "/dev/x"),
    )
    .unwrap()
}

#[test]
fn each_setting_of_a_unit_covers_all_of_its_directories() {
    use Access::{Hidden, Read, Write};
    for (lines, dirs, access) in [
        ("ProtectSystem=strict", "/srv /etc", Read),
        ("ProtectSystem=strict", "/dev /proc /sys", Write),
        ("ProtectSystem=full", "/usr /boot /efi /etc", Read),
        ("ProtectSystem=yes", "/usr /boot /efi", Read),
        ("ProtectSystem=yes", "/etc", Write),
        ("ProtectHome=True", "/home /root /run/user", Hidden),
        ("ProtectHome=tmpfs", "/home", Hidden),
        ("ProtectHome=read-only", "/home", Read),
        ("PrivateTmp=on", "/tmp /var/tmp", Hidden),
        ("PrivateTmp=disconnected", "/tmp", Hidden),
        ("ReadOnlyPaths=/ CacheDirectory=a", "/var/cache/a", Write),
        ("ReadOnlyPaths=/ LogsDirectory=a", "/var/log/a", Write),
        ("ReadOnlyPaths=/ ReadWriteDirectories=+/a", "/a", Write),
        ("ReadOnlyPaths=/a ReadWritePaths=/a", "/a", Read),
        ("ReadOnlyPaths=/a/b ReadWritePaths=/a", "/a/b", Read),
        ("InaccessiblePaths=/a ReadWritePaths=/a/b", "/a/b", Hidden),
        ("InaccessiblePaths=/a BindPaths=/c:/a/b", "/a/b", Write),
        ("InaccessiblePaths=/a BindReadOnlyPaths=/a/b", "/a/b", Read),
    ] {
        let sandbox = sandbox_with(lines);
        for dir in dirs.split(' ') {
            let rule = sandbox.rule(&Path::new(dir).join("no-such-file"), Write);
            assert_eq!(
                rule.map_or(Write, |rule| rule.access),
                access,
                "{lines}: {dir}"
            );
        }
    }
}

#[test]
fn every_path_that_repld_itself_needs_is_compared_with_the_unit() {
    let sandbox = sandbox_with("ReadOnlyPaths=/w InaccessiblePaths=/r");
    let denied = |config: &Config| {
        let conflicts = sandbox.conflicts(config, &config.nodes[0]);
        Vec::from_iter(
            conflicts
                .iter()
                .map(|text| text.split_once(" is ").unwrap().0),
        )
        .join(", ")
    };
    let mut config = crate::fixtures::Site::new("a").with(
        "[metrics]\nlisten = '/w/m'\n[tls]\nsecret = '/r/s'\n[notify]\ncommand = '/r/n'\n\
         [failover]\ncommand = '/r/c'\n",
    );
    config.nodes[0].journal_device = Some("/w/j".into());
    assert_eq!(
        denied(&config),
        "journal /w/j, [metrics] socket /w/m, [tls] secret /r/s, [notify] command /r/n"
    );
    (config.nodes[0].role, config.notify) = (NodeRole::Witness, None);
    [config.tls.ca, config.tls.cert, config.tls.key] =
        ["/r/1", "/r/2", "/r/3"].map(|path| Some(path.into()));
    assert_eq!(
        denied(&config),
        "[metrics] socket /w/m, [tls] /r/1, [tls] /r/2, [tls] /r/3"
    );
    assert_eq!(word(Path::new("/100%'")), "\"/100%%'\"");
}

#[test]
fn a_mail_program_counts_wherever_a_command_begins() {
    let (dir, sandbox) = (TempDir::new().unwrap(), sandbox_with("NoNewPrivileges=yes"));
    let script = dir.path().join("notify");
    for (line, mails) in [
        ("if true; then mailx root; fi", true),
        ("if true; then :; else mail root; fi", true),
        ("for x in 1; do mail root; done", true),
        ("true && exec sendmail root", true),
        ("(mutt root)", true),
        ("echo | { s-nail root; }", true),
        ("echo mail; gmail root", false),
        ("systemd-run sh -c 'echo | mail root'", false),
    ] {
        fs::write(&script, format!("#!/bin/sh\n{line}\n")).unwrap();
        assert_eq!(sandbox.mail_conflict(&script).is_some(), mails, "{line}");
    }
    assert!(sandbox.mail_conflict(&dir.path().join("mail")).is_some());
}
