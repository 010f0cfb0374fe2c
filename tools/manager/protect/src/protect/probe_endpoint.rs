//! The PJSIP endpoint for the probe. Asterisk logs each request from a sender that it does not know,
//! and those 43,000 lines a day would keep the disks of an idle system busy.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use repl_base::system::anchor::Anchor;
use repl_cluster::manager::config::service::Probe;
use repl_service::protocols::asterisk::transports::{
    self, PROBE_ENDPOINT as NAME, PROBE_SECTION as SECTION,
};
use repl_service::systems;

use super::job::Job;
use super::transfer;

fn directories(job: &Job<'_>) -> impl Iterator<Item = PathBuf> {
    systems::pjsip_directories(&job.service.units).map(Path::to_owned)
}

/// Returns the file that lacks the endpoint, if the service needs one.
pub(super) fn wanted_in(job: &Job<'_>) -> Option<PathBuf> {
    matches!(job.service.probe, Some(Probe::Sip(_))).then_some(())?;
    let dir = directories(job).find(|dir| job.directories().contains(dir))?;
    transports::file_for_section(&dir, NAME).filter(|file| !file.is_symlink())
}

/// Adds the endpoint to the draft of `file`, if this run copies it. The original stays as it is.
pub(super) fn add(job: &Job<'_>, file: &Path) {
    if let Some(draft) = transfer::pending_draft(job, file) {
        warn_of(append(&draft), "add it to", file);
    }
}

/// Removes the endpoint from the local files, unless it was changed.
pub(super) fn remove(job: &Job<'_>) {
    for dir in directories(job) {
        for file in transports::OWN_FILES.map(|name| dir.join(name)) {
            if file.is_file() && !file.is_symlink() {
                warn_of(strip(&file), "remove it from", &file);
            }
        }
    }
}

/// The service works with and without the endpoint, so a failure does not end the run.
fn warn_of(result: io::Result<()>, action: &str, file: &Path) {
    let text = |error| format!("the endpoint [{NAME}]: cannot {action} {file:?}: {error}.");
    super::warn(result.err().map(text).as_slice());
}

fn append(file: &Path) -> io::Result<()> {
    let place = Anchor::open(file)?;
    let mut file = OpenOptions::new().append(true).open(place.path())?;
    file.write_all(SECTION.as_bytes())?;
    file.sync_all()
}

/// Cuts the section off the end of the file. That cannot damage the rest, even in a power cut. A
/// section that others follow stays.
fn strip(file: &Path) -> io::Result<()> {
    let place = Anchor::open(file)?;
    let text = repl_cluster::host::bounded::rest_of(place.reader()?)?;
    if let Some(rest) = text.strip_suffix(SECTION.as_bytes()) {
        let file = OpenOptions::new().write(true).open(place.path())?;
        file.set_len(rest.len() as u64)?;
        file.sync_all()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_endpoint_is_added_once_and_leaves_no_trace() {
        let transport = "[udp]\r\ntype=transport\r\nbind=0.0.0.0";
        let freepbx = format!("#include pjsip_custom.conf\n{transport}");
        for (main, name) in [(transport, "pjsip.conf"), (&freepbx, "pjsip_custom.conf")] {
            let dir = tempfile::tempdir().unwrap();
            let (dir, file) = (dir.path(), dir.path().join(name));
            std::fs::write(dir.join("pjsip.conf"), main).unwrap();
            std::fs::write(dir.join("pjsip_custom.conf"), b"; caf\xe9").unwrap();
            let before = std::fs::read(&file).unwrap();
            assert_eq!(transports::file_for_section(dir, NAME), Some(file.clone()));
            append(&file).unwrap();
            assert_eq!(transports::file_for_section(dir, NAME), None);
            assert_eq!(
                transports::probe(dir, [10, 0, 0, 1].into()).unwrap(),
                "sip:10.0.0.1:5060"
            );
            for _ in 0..2 {
                strip(&file).unwrap();
                assert_eq!(std::fs::read(&file).unwrap(), before);
            }
        }
    }

    #[test]
    fn an_asterisk_without_pjsip_gets_no_endpoint() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("pjsip.conf"), ";[udp]\n;type=transport\n").unwrap();
        assert_eq!(transports::file_for_section(dir.path(), NAME), None);
    }
}
