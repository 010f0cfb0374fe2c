//! Tests of how the shell scripts in `pbx` and `ocf` handle their settings and clock changes. The
//! tests need neither a phone system nor a cluster.

use std::path::Path;
use std::process::{Command, Output};

use tempfile::TempDir;

/// Runs a bash script in the manager's directory, with `dir` as `$1`.
fn bash(script: &str, dir: &Path) -> Output {
    let mut bash = Command::new("bash");
    bash.args(["-c", script, "-"]).arg(dir);
    bash.env("REPLICATOR_CONFIG", dir.join("pbx.toml"));
    bash.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../manager"));
    bash.output().expect("bash runs")
}

/// Loads a settings file with these contents. Returns the values, or the error message.
fn settings(saved: &[u8]) -> Result<String, String> {
    let dir = TempDir::new().expect("a directory");
    std::fs::write(dir.path().join("pbx.env"), saved).expect("written");
    let names = "$ADDRESS|$INTERFACE|$DOMAIN|$PUBLIC_ADDRESS|$WHEN_HERE|$DATA";
    let output = bash(&format!(". pbx/settings.sh; echo \"{names}\""), dir.path());
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim_end().to_owned();
    if output.status.success() {
        return Ok(text(&output.stdout));
    }
    Err(text(&output.stderr))
}

const CLEAN: &str = "# pbx\nADDRESS=192.168.1.100/24\nINTERFACE=eth1\nDOMAIN=pbx.example\n";

#[test]
fn settings_are_the_same_however_they_were_typed_and_saved() {
    let clean = Ok("192.168.1.100/24|eth1|pbx.example|||/srv/pbx".to_owned());
    let utf16 = |unit: fn(u16) -> [u8; 2]| {
        let marked = [0xfeff].into_iter().chain(CLEAN.encode_utf16());
        marked.flat_map(unit).collect::<Vec<u8>>()
    };
    for saved in [
        CLEAN.into(),
        format!("\u{feff}{}", CLEAN.replace('\n', "\r\n")).into(),
        utf16(u16::to_le_bytes),
        utf16(u16::to_be_bytes),
        CLEAN.replace("eth1", "\"eth1\"\t# phones").into(),
        CLEAN.replace("eth1", "eth1  # phones").into(),
        CLEAN.replace("INTERFACE=", "export INTERFACE = ").into(),
        format!("{CLEAN}PUBLIC_ADDRESS=\nWHEN_HERE='' # none\nDATA=\n").into(),
    ] {
        let text = String::from_utf8_lossy(&saved).into_owned();
        assert_eq!(settings(&saved), clean, "{text}");
    }
    let more = format!("{CLEAN}WHEN_HERE=\"/opt/a #1/here\" # it moves\nDATA=/srv/b\u{fc}ro 2\n");
    let taken = settings(more.as_bytes()).expect("the settings are valid");
    assert!(
        taken.ends_with("|/opt/a #1/here|/srv/b\u{fc}ro 2"),
        "{taken}"
    );
}

#[test]
fn a_setting_that_would_fail_at_a_failover_is_named_at_once() {
    for (line, name) in [
        ("INTERFACE=\u{201c}eth1\u{201d}", "INTERFACE"),
        ("INTERFACE=eth1\u{a0}", "INTERFACE"),
        ("PUBLIC_ADDRESS=203.0.113.10/32", "PUBLIC_ADDRESS"),
        ("DATA=\u{201c}/srv/pbx\u{201d}", "DATA"),
        ("ADRESS=192.168.1.100/24", "ADRESS"),
    ] {
        let stderr = settings(format!("{CLEAN}{line}\n").as_bytes()).expect_err(line);
        assert!(
            stderr.contains("pbx.env") && stderr.contains(name),
            "{stderr}"
        );
    }
}

/// After an interrupted setup, one error message names every volume that has to be wiped.
#[test]
fn a_phone_system_is_set_up_on_two_blank_volumes_or_on_none() {
    let dir = TempDir::new().expect("a directory");
    std::fs::write(dir.path().join("pbx.env"), CLEAN).expect("written");
    for (taken, named) in [("nbd1", [false, true]), ("nbd", [true, true])] {
        let output = bash(
            &format!(
                "replctl() {{ :; }}; mkfs.ext4() {{ echo made; exit 1; }}
                 blkid() {{ case $* in */dev/{taken}*) echo ext4 ;; *) return 2 ;; esac; }}
                 . pbx/setup"
            ),
            dir.path(),
        );
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "{stderr}");
        assert!(output.stdout.is_empty(), "a file system was made");
        let advised = ["nbd0", "nbd1"].map(|d| stderr.contains(&format!("wipefs --all /dev/{d}")));
        assert_eq!(advised, named, "{stderr}");
    }
}

#[test]
fn a_clock_that_is_set_while_the_phone_system_starts_does_not_end_it() {
    let dir = TempDir::new().expect("a directory");
    // Bash derives `$SECONDS` from the wall clock, so changing it simulates a clock step.
    let script = r#"
        exec {never}<> <(:)
        eval "$(sed -n '/^now()/p; /^soon()/,/^}/p' pbx/serve)"
        look() { SECONDS=$((SECONDS + 1000)); }
        give_up() { echo "$1" >&2; exit 1; }
        serves() { tries=$((tries + 1)); [ $tries -ge 5 ]; }
        tries=0
        soon PostgreSQL serves
        exit 0"#;
    let output = bash(script, dir.path());
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stderr}");
}

#[test]
fn a_primary_that_is_cut_off_asks_to_be_fenced_also_when_the_clock_is_set_back() {
    let dir = TempDir::new().expect("a directory");
    let script = r#"
        state=$1/state alone=yes
        crm_node() { echo 1; }
        ocf_log() { :; }
        attrd_updater() { echo "$@" >> "$state.asked"; }
        eval "$(sed -n '/^\(tell\|isolated\)()/,/^}/p' ../pacemaker/ocf/volume)"
        isolated
        touch -d '+1 hour' "$state.isolated"
        for _ in {1..200}; do
            isolated
            [ ! -e "$state.asked" ] || exit 0
            sleep 0.1
        done
        exit 1"#;
    let output = bash(script, dir.path());
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stderr}");
}

#[test]
fn a_volume_that_blkid_cannot_read_is_not_formatted() {
    let dir = TempDir::new().expect("a directory");
    std::fs::write(dir.path().join("pbx.env"), CLEAN).expect("written");
    for (read, blkid, is_formatted) in [(0, ":", true), (74, ":", false), (0, "echo denied", false)]
    {
        let script = format!(
            "replctl() {{ [ $1 != read-device ] || return {read}; }}
             mkfs.ext4() {{ echo made; exit 1; }}; blkid() {{ {blkid} >&2; return 2; }}
             . pbx/setup"
        );
        let output = bash(&script, dir.path());
        assert_eq!(output.stdout == b"made\n", is_formatted, "{output:?}");
    }
}

#[test]
fn the_agent_unmounts_only_after_an_error_of_the_device() {
    let dir = TempDir::new().expect("a directory");
    let script = r#"
        kept=$1/kept OCF_RESKEY_replctl=reader
        reader() { return $code; }
        findmnt() { :; }
        ocf_log() { echo $code; }
        umount() { :; }
        eval "$(sed -n '/^unmount_dead()/,/^}/{s/! -b/! -d/;p}' ../pacemaker/ocf/nbd)"
        for code in 0 1 2 74 127 137; do echo "$1" > "$kept"; unmount_dead; done"#;
    assert_eq!(bash(script, dir.path()).stdout, b"74\n");
}
