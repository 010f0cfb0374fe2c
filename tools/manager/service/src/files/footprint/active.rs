//! Words the faults that the footprint shows on the active host itself.

use std::collections::BTreeSet;
use std::path::PathBuf;

use repl_cluster::admin::{Advice, Code, Problem};
use repl_cluster::config::Config;
use repl_cluster::host::path_watch::PathWatch;

use super::{Footprint, directories};
use crate::files::class::Site;
use crate::files::words::{arguments, some_of, word};

impl Footprint {
    /// `standby` is a host with its [`Self::spares`].
    pub fn findings(
        &self,
        config: &Config,
        site: Site<'_>,
        standby: Option<(&String, &BTreeSet<PathBuf>)>,
        watch: &PathWatch,
    ) -> Vec<Problem> {
        let own = [
            self.loss(site, standby),
            self.local_renewal(config),
            self.use_of_own_files(),
        ];
        own.into_iter()
            .flatten()
            .chain(directories::findings(site, self, watch))
            .collect()
    }

    fn local_renewal(&self, config: &Config) -> Option<Problem> {
        let (me, paths) = (&self.host, arguments(self.copied_lineages.keys())?);
        let shown = self
            .copied_lineages
            .iter()
            .map(|(live, copy)| format!("{} (copied to {})", word(live), word(copy)));
        let text = format!(
            "only {me} renews the certificate {}, so it would expire after a failover",
            some_of(shown)
        );
        let advice = [
            Advice::replctl(
                config,
                me,
                "let the renewal follow the service",
                &format!("files carry --yes {paths}"),
            ),
            Advice::manual(
                me,
                "if each host has its own renewal, use local instead of carry",
            ),
        ];
        Some(Problem::warning(Code::NotCarried, text).with(advice))
    }

    fn use_of_own_files(&self) -> Option<Problem> {
        let (me, files) = (&self.host, &self.used_own_files);
        let text = format!(
            "the service uses {}, which {me} had before the service came, and which does not follow it",
            some_of(files.iter().map(word))
        );
        let remedy = "remove the file, or change its contents or its mode, so that it follows";
        (!files.is_empty()).then(|| Problem::warning(Code::NotCarried, text).fix(remedy))
    }
}
