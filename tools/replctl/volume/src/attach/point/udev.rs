//! Keeps points out of `/dev/disk`. A point has the UUID and the label of the live volume, so udev
//! would give it the live volume's links.
//!
//! The rules are written to `/run`, so they exist however `replctl` was installed. They match only
//! points, and stay until the next boot.

use std::path::Path;

use repl_base::Failure;
use repl_cluster::host::{bounded, durable};
use repl_cluster::node::attached::ROOT;

use crate::attach::run;
use crate::attach::state::{Mark, POINT_FILE_NAME};

const UDEV: &str = "/run/udev";
const SCRIPT: &str = "replicator-is-point";

/// Returns the files for udev, by their paths below [`UDEV`].
fn files() -> [(&'static str, String); 3] {
    let mark = Mark::Point.file();
    let script = format!(
        r#"# Succeeds if the sysfs directory $1 is an attached point, or a device on top of one.
is_point() (
    cd -P "$1" || exit
    [ ! -e partition ] || cd ..
    [ ! -e "{ROOT}/dev-${{PWD##*/}}/{mark}" ] || exit 0
    if [ -e loop/backing_file ] && read -r file < loop/backing_file; then
        case $file in
            */{POINT_FILE_NAME} | */"{POINT_FILE_NAME} (deleted)") exit 0 ;;
            /dev/*) is_point "/sys/class/block/${{file##*/}}" && exit ;;
        esac
    fi
    for below in slaves/*; do
        [ -e "$below" ] && is_point "$below" && exit
    done
    exit 1
)
is_point "$1"
"#
    );
    let is_point =
        format!(r#"ACTION!="remove", SUBSYSTEM=="block", PROGRAM=="/bin/sh {UDEV}/{SCRIPT} %S%p""#);
    let before_probe = format!(
        r#"# Written by replctl. An attached point is not probed, and gets no links in /dev/disk.
KERNEL=="nbd*|loop*|dm-*", {is_point}, \
    ENV{{UDEV_DISABLE_PERSISTENT_STORAGE_RULES_FLAG}}="1", \
    ENV{{DM_UDEV_DISABLE_DISK_RULES_FLAG}}="1", ENV{{UDISKS_IGNORE}}="1"
"#
    );
    let after_probe = format!(
        r#"# Written by replctl. A device can become a point while udev handles an earlier event.
# One link replaces the others: with none, udev would still announce them to systemd.
KERNEL=="nbd*|loop*", ENV{{ID_FS_TYPE}}=="?*", {is_point}, \
    SYMLINK:="replicator-points/%k", ENV{{ID_FS_TYPE}}=""
"#
    );
    [
        (SCRIPT, script),
        ("rules.d/12-replicator-point.rules", before_probe),
        ("rules.d/61-replicator-point.rules", after_probe),
    ]
}

/// Makes udev ignore all points, if it runs on this host. Call it before a point gets a device.
pub fn hide_from_udev() -> Result<(), Failure> {
    let udev = Path::new(UDEV);
    if !udev.join("control").exists() {
        return Ok(());
    }
    let failed = |why: String| {
        failed!(
            "udev would give the point the live volume's names in /dev/disk, because its rule \
             cannot be installed: {why}; see systemctl status systemd-udevd"
        )
    };
    for (name, text) in files() {
        let file = udev.join(name);
        if bounded::text(&file).is_ok_and(|present| present == text) {
            continue;
        }
        durable::create_dirs(&udev.join("rules.d"), 0o755)
            .and_then(|()| durable::write(&file, text.as_bytes(), 0o644, true))
            .map_err(|error| failed(format!("{}: {error}", file.display())))?;
    }
    // An interrupted command may have written the files without this step.
    let reloaded = run("udevadm", &["control".as_ref(), "--reload".as_ref()]);
    reloaded.map_err(|failure| failed(failure.to_string()))?;
    // Events in progress still use the old rules. A hung device must not block the command.
    let _ = run("udevadm", &["settle".as_ref(), "--timeout=2".as_ref()]);
    Ok(())
}
