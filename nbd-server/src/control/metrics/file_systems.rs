//! Encodes the use of the mounted volumes.

use std::fmt;

use prometheus_client::registry::Unit;

use super::page::Page;
use crate::admin::file_system::FileSystem;

pub(super) fn encode(page: &mut Page<'_>, all: &[FileSystem]) -> fmt::Result {
    let mut family = |name: &str, unit, help: &str, number: fn(&FileSystem) -> u64| {
        let samples = all.iter().map(|used| {
            let labels = [
                ("volume", used.volume.as_str()),
                ("mount_point", &used.mount_point),
            ];
            (labels, number(used).into())
        });
        page.gauges((name, unit, help), samples)
    };
    let help = "Space in use on a mounted volume";
    family("file_system_used", Some(Unit::Bytes), help, |f| {
        f.used_bytes
    })?;
    let help = "Space on a mounted volume that users other than root can still fill";
    family("file_system_available", Some(Unit::Bytes), help, |f| {
        f.available_bytes
    })?;
    let help = "Inodes in use on a mounted volume";
    family("file_system_used_inodes", None, help, |f| f.used_inodes)?;
    let help = "Free inodes on a mounted volume";
    family("file_system_available_inodes", None, help, |f| {
        f.available_inodes
    })
}
