//! Reads and changes Pacemaker's configuration through `cibadmin`.

use std::io::Write;
use std::path::Path;
use std::process::Command;

use repl_base::Failure;
use repl_base::system::programs::{ANSWER, CHANGE, ended, output};
use tempfile::NamedTempFile;

use super::cib;
use super::xml::Element;

/// The running cluster's configuration, or a copy of it in a file.
#[derive(Clone, Copy)]
pub(super) struct Cib<'a>(pub(super) Option<&'a Path>);

impl Cib<'_> {
    pub(super) const LIVE: Cib<'static> = Cib(None);

    fn cibadmin(self) -> Command {
        let mut command = Command::new("cibadmin");
        command.envs(self.0.map(|file| ("CIB_file", file)));
        command
    }

    /// Returns the configuration, with an empty status section.
    pub(super) fn query(self) -> Result<Element, Failure> {
        let xml = output(self.cibadmin().arg("--query"), ANSWER)?;
        let mut cib = Element::parse(&xml)
            .map_err(|error| Failure::Failed(format!("cibadmin printed no XML: {error}")))?;
        let sections = cib.children.iter_mut();
        sections
            .filter(|s| s.tag == "status")
            .for_each(|s| s.children.clear());
        Ok(cib)
    }

    /// Applies the changes of `change` as one patch.
    pub(super) fn edit(self, change: impl FnOnce(&mut Element)) -> Result<(), Failure> {
        let old = self.query()?;
        let mut new = old.clone();
        change(&mut new);
        if new == old {
            return Ok(());
        }
        let (old, new) = (temporary(&old.to_string())?, temporary(&new.to_string())?);
        let mut diff = Command::new("crm_diff");
        diff.args(["--no-version", "--original"]).arg(old.path());
        // The exit code is 1 for a difference, and for some errors.
        let diff = ended(diff.arg("--new").arg(new.path()), ANSWER)?;
        if diff.stdout.is_empty() {
            let why = String::from_utf8_lossy(&diff.stderr);
            return Err(Failure::Failed(format!("crm_diff failed: {why}")));
        }
        let patch = temporary(&String::from_utf8_lossy(&diff.stdout))?;
        output(
            self.cibadmin()
                .args(["--patch", "--xml-file"])
                .arg(patch.path()),
            CHANGE,
        )
        .map(drop)
    }

    pub(super) fn upgrade(self) -> Result<(), Failure> {
        if cib::has_old_schema(&self.query()?) {
            output(self.cibadmin().args(["--upgrade", "--force"]), CHANGE)?;
        }
        Ok(())
    }
}

pub(super) fn temporary(text: &str) -> Result<NamedTempFile, Failure> {
    let write = || {
        let mut file = NamedTempFile::new()?;
        file.write_all(text.as_bytes()).map(|()| file)
    };
    write().map_err(|error| Failure::Failed(format!("cannot write a temporary file: {error}")))
}
