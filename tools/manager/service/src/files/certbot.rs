//! Finds the files that certbot needs to renew a certificate.

use std::path::{Path, PathBuf};

use repl_base::system::paths::{paths_in, settings_text};

use super::class::has_extension;
use super::pem::Certificate;

pub(super) const DIR: &str = "/etc/letsencrypt";
/// An account's directory has one level for each part of the server's URL.
const ACCOUNT_LEVELS_MAX: usize = 10;
const BUILT_IN_PLUGINS: [&str; 5] = ["manual", "null", "standalone", "webroot", "None"];
/// The places of Python for a distribution, for pip, and in certbot's own guide.
pub(super) const LIBRARY_DIRS: [&str; 3] = ["/usr/lib", "/usr/local/lib", "/opt/certbot/lib"];

/// One certificate with all its renewals.
pub(super) struct Lineage<'a> {
    top: &'a Path,
    name: String,
}

fn value<'a>(text: &'a str, key: &str) -> Option<&'a str> {
    let mut pairs = text.lines().filter_map(|line| line.split_once('='));
    Some(pairs.find(|(own, _)| own.trim() == key)?.1.trim())
}

impl<'a> Lineage<'a> {
    /// Returns the lineage to which a certificate or a key below `top` belongs.
    pub(super) fn of(top: &'a Path, path: &Path) -> Option<Self> {
        let mut names = path.strip_prefix(top).ok()?.iter();
        names
            .next()
            .filter(|dir| *dir == "live" || *dir == "archive")?;
        let name = names.next()?.to_str()?.to_owned();
        Some(Self { top, name })
    }

    /// Returns the lineages that this host renews.
    pub(super) fn all(top: &'a Path) -> Vec<Self> {
        let files = paths_in(top.join("renewal")).filter(|file| has_extension(file, &["conf"]));
        let names = files.filter_map(|file| Some(file.file_stem()?.to_str()?.to_owned()));
        names.map(|name| Self { top, name }).collect()
    }

    pub(super) fn live(&self) -> PathBuf {
        self.top.join("live").join(&self.name)
    }

    pub(super) fn renewal(&self) -> PathBuf {
        self.top.join(format!("renewal/{}.conf", self.name))
    }

    pub(super) fn certificate(&self) -> Option<Certificate> {
        Certificate::first_in(settings_text(self.live().join("fullchain.pem")).as_bytes())
    }

    /// Returns the paths that must follow the service.
    pub(super) fn paths(&self) -> Vec<PathBuf> {
        let mut paths = vec![
            self.live(),
            self.top.join("archive").join(&self.name),
            self.renewal(),
            self.top.join("renewal-hooks"),
        ];
        let text = settings_text(self.renewal());
        if let Some(id) = value(&text, "account").filter(|id| !id.is_empty()) {
            let mut level = vec![self.top.join("accounts")];
            for _ in 0..ACCOUNT_LEVELS_MAX {
                level = level.into_iter().flat_map(paths_in).collect();
                let accounts = level.iter().filter(|dir| dir.ends_with(id));
                paths.extend(accounts.flat_map(|dir| dir.canonicalize()));
            }
        }
        paths
    }

    /// Returns the directories in which a renewal puts its proof.
    pub(super) fn webroots(&self) -> Vec<PathBuf> {
        let text = settings_text(self.renewal());
        let map = text
            .lines()
            .skip_while(|line| line.trim() != "[[webroot_map]]");
        let mapped = map.filter_map(|line| Some(line.split_once('=')?.1));
        let listed = value(&text, "webroot_path").unwrap_or_default().split(',');
        let dirs = mapped.chain(listed).map(|dir| PathBuf::from(dir.trim()));
        dirs.filter(|dir| dir.is_absolute()).collect()
    }

    /// Returns the files that register and implement the renewal's plugins.
    pub(super) fn plugin_files(&self, library_dirs: &[impl AsRef<Path>]) -> Vec<PathBuf> {
        let text = settings_text(self.renewal());
        let names = ["authenticator", "installer"].into_iter();
        // Old versions put the package's name before that of its plugin.
        let names = names.filter_map(|key| value(&text, key)?.rsplit(':').next());
        let mut files = Vec::new();
        for name in names.filter(|name| !BUILT_IN_PLUGINS.contains(name)) {
            let sites = library_dirs.iter().flat_map(paths_in);
            let sites =
                sites.flat_map(|dir| ["dist-packages", "site-packages"].map(|end| dir.join(end)));
            for info in sites
                .flat_map(paths_in)
                .filter(|dir| has_extension(dir, &["dist-info", "egg-info"]))
            {
                let list = info.join("entry_points.txt");
                let entries = settings_text(&list);
                let section = entries.split("[certbot.plugins]").nth(1);
                let entry = section.and_then(|rest| value(rest.split("\n[").next()?, name));
                if let Some(module) = entry.and_then(|entry| entry.split(':').next()) {
                    let module = info.with_file_name(module.replace('.', "/"));
                    files.extend([
                        list,
                        module.with_extension("py"),
                        module.join("__init__.py"),
                    ]);
                }
            }
        }
        files.retain(|file| file.exists());
        files
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(top: &Path, name: &str, text: &str) -> PathBuf {
        let file = top.join(name);
        std::fs::create_dir_all(file.parent().unwrap()).unwrap();
        std::fs::write(&file, text).unwrap();
        file
    }

    #[test]
    fn the_account_is_found_below_a_url_of_any_length() {
        for url in ["ca", "acme.example/directory", "acme.example/v2/DV90"] {
            let dir = tempfile::tempdir().unwrap();
            let top = dir.path();
            write(top, "renewal/pbx.conf", "account = ours\n");
            for id in ["ours", "other"] {
                write(top, &format!("accounts/{url}/{id}/regr.json"), "");
            }
            let account = top.join(format!("accounts/{url}/ours"));
            assert_eq!(Lineage::all(top)[0].paths()[4..], [account]);
        }
    }

    #[test]
    fn a_renewal_needs_its_plugin_and_its_webroot() {
        let dir = tempfile::tempdir().unwrap();
        let (top, site) = (dir.path(), dir.path().join("python3/dist-packages"));
        let text = "authenticator = dns-x\nwebroot_path = /b,\n[[webroot_map]]\npbx = /a\n";
        write(top, "renewal/pbx.conf", text);
        let [list, _] = ["x", "y"].map(|name| {
            let entry = format!("[certbot.plugins]\ndns-{name} = {name}.main:Authenticator\n");
            write(
                &site,
                &format!("{name}-1.egg-info/entry_points.txt"),
                &entry,
            )
        });
        let (module, lineage) = (write(&site, "x/main.py", ""), &Lineage::all(top)[0]);
        assert_eq!(lineage.plugin_files(&[top]), [list, module]);
        assert_eq!(lineage.webroots(), ["/a", "/b"].map(Path::new));
    }
}
