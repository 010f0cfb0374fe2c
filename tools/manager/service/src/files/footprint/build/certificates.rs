//! Records the service's certificates, and the needs of their renewals.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::super::{Reason, Sighting, Sightings, named};
use super::Builder;
use crate::files::certbot::{self, Lineage};
use crate::files::class::{self, Class, is_below};
use crate::files::pem::{Certificate, PublicKey};

const PROGRAM: &str = "certbot";

impl Builder<'_> {
    /// Returns the files of the carried renewals' plugins. Root runs certbot, which is not observed.
    pub(super) fn add_renewals(&mut self) -> Sightings {
        let (reason, mut files) = (Reason::JobsOf(PROGRAM.to_owned()), Vec::new());
        self.watch.add_listing(class::RENEWAL_DIR.as_ref());
        for lineage in Lineage::all(certbot::DIR.as_ref()) {
            let renewal = lineage.renewal();
            if self.site.class_of(&renewal) == Class::Carried && !self.own_files.contains(&renewal)
            {
                self.add_way(&Path::new("/usr/bin").join(PROGRAM), &reason);
                self.outputs.extend(
                    lineage
                        .webroots()
                        .into_iter()
                        .map(|dir| (dir, reason.clone())),
                );
                files.extend(lineage.plugin_files(&certbot::LIBRARY_DIRS));
            }
        }
        files
            .into_iter()
            .map(|file| (file, Sighting::read_by(PROGRAM)))
            .collect()
    }

    pub(super) fn add_certificate_ends(&mut self) {
        let archive = Path::new(certbot::DIR).join("archive");
        for path in self.found.keys() {
            if self.site.carried_root(path).is_some()
                && !path.starts_with(&archive)
                && (named::is_for_tls(path) || self.result.references.contains_key(path))
                && let Some(first) =
                    named::contents(&self.table, path).and_then(|pem| Certificate::first_in(&pem))
            {
                self.watch.add_file(path);
                self.result
                    .certificate_ends
                    .insert(path.clone(), first.end_unix_s);
            }
        }
    }

    /// Finds the renewals that stay on this host, although a hook copies their results to the service.
    /// Only a copy of the key counts, because any account may get another server's certificate.
    pub(super) fn add_copied_lineages(&mut self, settings: &[PathBuf]) {
        let mut lineages = Lineage::all(certbot::DIR.as_ref());
        lineages.retain(|lineage| {
            [lineage.live(), lineage.renewal()].iter().all(|path| {
                self.site.class_of(path) == Class::Compared
                    && !is_below(path, &self.site.service.compare)
            })
        });
        if lineages.is_empty() {
            return;
        }
        let files = settings
            .iter()
            .chain(self.found.keys())
            .filter(|path| named::is_for_tls(path));
        let targets = self.result.references.values().map(|file| &file.target);
        let mut files = BTreeSet::from_iter(files.chain(targets));
        files.retain(|path| !path.starts_with(certbot::DIR) && !class::is_mail_setting(path));
        let key_in = |path| PublicKey::of_private(&named::own_contents(path)?);
        let keys = Vec::from_iter(
            files
                .into_iter()
                .filter_map(|path| Some((path, key_in(path.as_path())?))),
        );
        for lineage in lineages {
            if let Some(certificate) = lineage.certificate()
                && let Some((copy, _)) = keys.iter().find(|(_, key)| *key == certificate.key)
            {
                self.result
                    .copied_lineages
                    .insert(lineage.live(), copy.to_path_buf());
            }
        }
    }
}
