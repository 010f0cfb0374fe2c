//! Checks and applies an edit on the active host. The service's file never leaves that host.

use std::io::{self, Read};

use repl_base::Failure;
use repl_base::nodes::ssh::Login;
use repl_base::procedure::Lock;
use repl_base::system::step;
use repl_cluster::config::Config;
use repl_failover::is_set_up;
use repl_service::files::class::Site;
use repl_service::files::edits::{Edit, Replacement};

use super::plan::{Answer, not_taken};
use super::{Preview, failed};
use crate::files::other_active;

const INPUT_BYTES_MAX: u64 = 64 << 20;

pub(super) struct Active<'a> {
    config: &'a Config,
    site: Site<'a>,
    /// The first edit opens the login, so a command without work needs no ssh.
    login: Option<Login<'a>>,
}

impl<'a> Active<'a> {
    pub(super) fn new(config: &'a Config, site: Site<'a>) -> Self {
        Self {
            config,
            site,
            login: None,
        }
    }

    pub(super) fn ask(&mut self, edit: &Edit, is_whole: bool) -> Result<Answer, Failure> {
        let refusal = match is_set_up(self.site.node) {
            true => prepare(self.site, edit, is_whole)
                .err()
                .map(|why| why.line()),
            false => self.send(edit, is_whole, &["--dry-run"])?,
        };
        Ok(refusal.map_or(Answer::Fits, Answer::Refused))
    }

    pub(super) fn give(&mut self, edit: &Edit, is_whole: bool) -> Result<(), Failure> {
        if is_set_up(self.site.node) {
            return apply(self.site, edit, is_whole);
        }
        self.send(edit, is_whole, &[])?
            .map_or(Ok(()), |why| Err(Failure::Failed(why)))
    }

    fn login(&mut self, edit: &Edit) -> Result<&Login<'a>, Failure> {
        Ok(match &mut self.login {
            Some(login) => login,
            closed => {
                let active = other_active(self.config, self.site.node)?;
                let login = Login::open(self.config, self.site.node, active);
                closed.insert(login.map_err(|why| unreached(&active.name, edit, &why))?)
            }
        })
    }

    /// Runs [`receive`] on the active host, and returns its refusal.
    fn send(
        &mut self,
        edit: &Edit,
        is_whole: bool,
        options: &[&str],
    ) -> Result<Option<String>, Failure> {
        let login = self.login(edit)?;
        let mut words = [&["files", "take", "--stdin"], options].concat();
        words.extend(is_whole.then_some("--whole"));
        let input = serde_json::to_vec(edit).map_err(|error| failed(error.into()))?;
        let why = match login.attempt(&login.replctl(&words), &input) {
            Ok(output) if output.status.success() => return Ok(None),
            Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
            Err(why) => why.to_string(),
        };
        match step::replctl_error(&why) {
            Some(message) => Ok(Some(message.to_owned())),
            None => Err(unreached(&login.node.name, edit, &why)),
        }
    }
}

fn unreached(host: &str, edit: &Edit, why: &str) -> Failure {
    failed!(
        "ssh does not reach {host} ({why}). Make the change of {:?} there by hand, which also \
         ends the report",
        edit.path
    )
}

/// Checks or applies the edit that `take` sends from another host.
pub(in crate::files) fn receive(
    site: Site<'_>,
    is_whole: bool,
    preview: &Preview,
) -> Result<(), Failure> {
    let input = io::stdin().lock().take(INPUT_BYTES_MAX);
    let edit = serde_json::from_reader(input).map_err(|error| failed(error.into()))?;
    match preview.dry_run {
        true => prepare(site, &edit, is_whole).map(drop),
        false => apply(site, &edit, is_whole),
    }
}

fn require_service(site: Site<'_>) -> io::Result<()> {
    match is_set_up(site.node) {
        true => Ok(()),
        false => Err(io::Error::other(format!(
            "the service does not run on {}; repeat this when it runs",
            site.node.name
        ))),
    }
}

fn prepare(site: Site<'_>, edit: &Edit, is_whole: bool) -> Result<Replacement, Failure> {
    require_service(site)
        .and_then(|()| edit.prepare(site, is_whole))
        .map_err(|why| Failure::Failed(not_taken(&edit.path, why)))
}

fn apply(site: Site<'_>, edit: &Edit, is_whole: bool) -> Result<(), Failure> {
    // The receiver of a killed command may still write its draft.
    let busy = "another replctl files take is running: wait for it";
    let _lock = Lock::take(&site.node.run_dir.join("files-take.lock"), busy)?;
    prepare(site, edit, is_whole)?
        .install(site)
        // After a stop, the path has led to this host's own copy.
        .and_then(|()| require_service(site))
        .map_err(|why| Failure::Failed(not_taken(&edit.path, why)))
}
