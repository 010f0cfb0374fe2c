//! The report of `auto-failover` about the service's files outside the volumes. `repld` cannot see
//! them all from its sandbox, so it only relays this.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::admin::Problem;
use crate::admin::line::FACT_BYTES_MAX;

/// The most of the summary in one answer. Its escapes can double that.
const PART_BYTES: usize = 24 << 10;

/// The checksum of a host's summary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp(u32);

impl Stamp {
    /// Returns the stamp of a whole summary.
    #[must_use]
    pub fn of(bytes: &[u8]) -> Self {
        Self(crc32fast::hash(bytes))
    }
}

/// The part of a `ServiceReport` about those files.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FilesReport {
    /// Changes with the file at [`summary_path`].
    pub stamp: Option<Stamp>,
    /// The faults of this host by itself.
    pub findings: Vec<Problem>,
    /// The host with whose footprint this one has compared itself.
    pub model: Option<String>,
    /// The result of that comparison.
    pub differences: Vec<Problem>,
}

impl FilesReport {
    /// Drops advice, and then findings, until the report fits into a fact. Notices go first.
    #[must_use]
    pub fn bounded(mut self) -> Self {
        while serde_json::to_vec(&self).is_ok_and(|bytes| bytes.len() > FACT_BYTES_MAX) {
            let all = self.findings.iter_mut().chain(&mut self.differences);
            if all
                .max_by_key(|finding| finding.advice.len())
                .and_then(|finding| finding.advice.pop())
                .is_none()
            {
                let longer =
                    std::cmp::max_by_key(&mut self.findings, &mut self.differences, |list| {
                        list.len()
                    });
                longer.sort_by_key(|finding| finding.severity == crate::admin::Severity::Notice);
                longer.pop().expect("the other fields are short");
            }
        }
        self
    }
}

/// Returns the path of the file that `auto-failover` offers to the other data hosts.
#[must_use]
pub fn summary_path(run_dir: &Path) -> PathBuf {
    run_dir.join("service-files.json")
}

/// Returns the next whole characters of a file that another host fetches. This can block.
pub fn text_part(file: &Path, offset_bytes: u64) -> io::Result<String> {
    let mut bytes = vec![0; PART_BYTES];
    let length = File::open(file)?.read_at(&mut bytes, offset_bytes)?;
    let text = bytes[..length]
        .utf8_chunks()
        .next()
        .map(|chunk| chunk.valid());
    Ok(text.unwrap_or_default().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::{Code, Severity};

    #[test]
    fn the_parts_of_a_summary_join_and_any_offset_gets_an_answer() {
        let (dir, text) = (
            tempfile::tempdir().unwrap(),
            format!("x{}", "ü".repeat(PART_BYTES)),
        );
        std::fs::write(summary_path(dir.path()), &text).unwrap();
        let mut joined = String::new();
        for _ in 0..4 {
            joined += &text_part(&summary_path(dir.path()), joined.len() as u64).unwrap();
        }
        assert_eq!(joined, text);
        assert_eq!(text_part(&summary_path(dir.path()), 2).unwrap(), "");
        assert!(text_part(&summary_path(dir.path()), u64::MAX).is_err());
    }

    #[test]
    fn many_notices_do_not_push_a_fault_out_of_the_report() {
        let finding = |severity| Problem::new(Code::OtherSettings, severity, "x".repeat(500));
        let mut differences = vec![finding(Severity::Notice); 99];
        differences.push(finding(Severity::Degraded));
        let report = FilesReport {
            differences,
            ..FilesReport::default()
        }
        .bounded();
        assert!(serde_json::to_vec(&report).unwrap().len() <= FACT_BYTES_MAX);
        assert_eq!(report.differences[0].severity, Severity::Degraded);
    }
}
