//! Reads and changes Pacemaker's configuration through `cibadmin`.

use std::io::Write;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use repl_base::Failure;
use repl_base::system::programs::{ANSWER, CHANGE, ended, output};
use tempfile::NamedTempFile;

use crate::cib;
use crate::xml::Element;

/// The file in which Pacemaker keeps its configuration.
pub const CIB_FILE: &str = "/var/lib/pacemaker/cib/cib.xml";

/// The running cluster's configuration, or a copy of it in a file.
#[derive(Clone, Copy)]
pub struct Cib<'a>(pub Option<&'a Path>);

impl Cib<'_> {
    pub const LIVE: Cib<'static> = Cib(None);

    fn cibadmin(self) -> Command {
        let mut command = Command::new("cibadmin");
        command.envs(self.0.map(|file| ("CIB_file", file)));
        command
    }

    /// Returns the configuration that Pacemaker has stored on this host.
    pub fn stored() -> Option<Element> {
        let file = std::env::var_os("CIB_file").unwrap_or(CIB_FILE.into());
        Element::parse(&repl_cluster::host::lossy::read(file).ok()?).ok()
    }

    pub(crate) fn with_status(self, limit: Duration) -> Result<Element, Failure> {
        xml_of(self.cibadmin().arg("--query"), limit)
    }

    /// Whether `cibadmin` finds no Pacemaker to connect to.
    pub(crate) fn is_stopped(self, limit: Duration) -> bool {
        const NOT_CONNECTED: i32 = 102;
        ended(self.cibadmin().arg("--query"), limit)
            .is_ok_and(|end| end.status.code() == Some(NOT_CONNECTED))
    }

    /// Returns the configuration, with an empty status section.
    pub fn query(self) -> Result<Element, Failure> {
        let mut cib = self.with_status(ANSWER)?;
        let sections = cib.children.iter_mut();
        sections
            .filter(|s| s.tag == "status")
            .for_each(|s| s.children.clear());
        Ok(cib)
    }

    /// Applies the changes of `change` as one patch.
    pub fn edit(self, change: impl FnOnce(&mut Element)) -> Result<(), Failure> {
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
            bail!("crm_diff failed: {why}");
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

    pub fn upgrade(self) -> Result<(), Failure> {
        if cib::has_old_schema(&self.query()?) {
            output(self.cibadmin().args(["--upgrade", "--force"]), CHANGE)?;
        }
        Ok(())
    }
}

/// Runs one of Pacemaker's tools, and returns its output.
pub fn xml_of(command: &mut Command, limit: Duration) -> Result<Element, Failure> {
    Element::parse(&output(command, limit)?).map_err(|error| {
        let program = command.get_program().display();
        failed!("{program} printed no XML: {error}")
    })
}

pub fn temporary(text: &str) -> Result<NamedTempFile, Failure> {
    let write = || {
        let mut file = NamedTempFile::new()?;
        file.write_all(text.as_bytes()).map(|()| file)
    };
    write().map_err(|error| failed!("cannot write a temporary file: {error}"))
}
