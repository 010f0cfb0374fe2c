//! Proposes paths for `carry`. The service's account can name any path in its settings, so only known
//! kinds in their usual places are proposed.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use repl_base::system::paths::settings_text;
use repl_base::text;
use repl_base::ui::table;

use crate::files::certbot::{self, Lineage};
use crate::files::class::{self, Class, Site, is_below};
use crate::files::footprint::Footprint;

const CERTIFICATE_DIRS: [&str; 2] = ["/etc/ssl", "/etc/pki/tls"];

/// The sentence that root reads before anything is carried.
pub const RISK: &str = "A host installs carried files as root, and obeys some, such as a Compose file or a \
    renewal hook. So whoever can write the raw volume can act as root on every data host.";

/// Paths, each with the words for its kind.
pub type Proposal = BTreeMap<PathBuf, &'static str>;

fn lineage(path: &Path) -> Option<Lineage<'static>> {
    Lineage::of(Path::new(certbot::DIR), path)
}

/// Returns all that certbot needs to renew the certificate at `path` on another host, or else `path`.
pub(crate) fn with_renewal(path: &Path) -> Vec<PathBuf> {
    lineage(path).map_or_else(|| vec![path.to_owned()], |lineage| lineage.paths())
}

/// Returns the known kinds that are not carried yet. `project_files` are those of Compose.
pub fn propose(site: Site<'_>, footprint: &Footprint, project_files: Vec<PathBuf>) -> Proposal {
    let mut found = Proposal::from_iter(
        project_files
            .into_iter()
            .map(|path| (path, "a file of the Compose project")),
    );
    for profile in servers::related_to(&site.service.units) {
        if profile.phone.is_some() {
            found.insert("/etc/odbc.ini".into(), "the access to the database");
        }
        let files = profile
            .carried_settings
            .iter()
            .map(|&(file, kind)| (PathBuf::from(file), kind));
        found.extend(files.filter(|(file, _)| file.exists()));
    }
    for (name, _) in footprint
        .accounts
        .iter()
        .filter(|(_, account)| account.is_system)
    {
        let crontab = class::crontab_of(name);
        if crontab.exists() || servers::all().any(|profile| profile.job_account() == Some(name)) {
            found.insert(crontab, "the jobs of the service's account");
        }
    }
    let own = footprint.files.iter().filter(|(path, item)| {
        item.package.is_none() && (lineage(path).is_some() || is_below(path, CERTIFICATE_DIRS))
    });
    let (keys, others): (Vec<_>, Vec<_>) = own
        .map(|(path, _)| (path, settings_text(path)))
        .partition(|(_, text)| text.contains("PRIVATE KEY-----"));
    // Every account may be able to read the certificate of another server, but not its key.
    let certificates = others.iter().filter(|(_, text)| {
        keys.iter()
            .any(|(_, key)| super::pairs::belong_together(text, key))
    });
    let used = keys.iter().chain(certificates).map(|(path, _)| *path);
    for path in used.chain(footprint.copied_lineages.keys()) {
        found.extend(
            with_renewal(path)
                .into_iter()
                .map(|path| (path, "a certificate, its key or its renewal")),
        );
    }
    let service = site.service;
    found.retain(|path, _| {
        let lists = [&service.carry, &service.compare, &service.local];
        site.class_of(path) == Class::Compared
            && !class::overlaps(path, lists.into_iter().flatten())
            && super::obstacles(std::slice::from_ref(path)).is_empty()
    });
    let all = Vec::from_iter(found.keys().cloned());
    found.retain(|path, _| !path.parent().is_some_and(|dir| is_below(dir, &all)));
    found
}

/// Returns one line for each path.
pub fn lines(proposal: &Proposal) -> String {
    let row =
        |(path, kind): (&PathBuf, _)| [String::new(), text::line(path.display()), text::line(kind)];
    let lines = table::lines(proposal.iter().map(row));
    lines.into_iter().map(|line| line + "\n").collect()
}
