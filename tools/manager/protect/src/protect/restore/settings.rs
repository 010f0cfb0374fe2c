//! Installs the backup's local settings.

use std::fs::Permissions;
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use repl_base::Failure;
use repl_base::procedure::{Plan, Procedure};
use repl_base::system::anchor::{Anchor, Entry};
use repl_base::system::tree::cannot;
use repl_cluster::admin::{Code, warnings};
use repl_cluster::host::{bounded, durable};
use repl_service::backups::description::{Description, Setting};

use super::facts::{Settings, aside};
use super::host::Fit;
use super::obstacles;
use super::plan::settings::{Install, plan};

pub(super) fn observe(backup: &Description, fit: &Fit, config_file: &Path) -> Settings {
    let obstacle = |setting: &Setting| {
        let kept = setting.below(&aside(config_file));
        obstacles::of_file(&setting.path).or_else(|| obstacles::of_file(&kept))
    };
    Settings {
        exist: !backup.settings.is_empty(),
        differing: fit.settings.iter().map(|s| s.path.clone()).collect(),
        obstacles: fit.settings.iter().filter_map(obstacle).collect(),
    }
}

/// Writes a setting, and keeps its first original.
fn install(setting: &Setting, config_file: &Path) -> Result<(), Failure> {
    let write = || -> io::Result<()> {
        let (mut path, kept) = (setting.path.clone(), setting.below(&aside(config_file)));
        // A link of root stays, and its target is replaced. Any other link is replaced itself.
        if let Ok(old) = Anchor::open(&path) {
            if !kept.exists() {
                durable::write(&kept, &Setting::read(&path)?.bytes, 0o600, false)?;
            }
            path = old.real().to_owned();
        }
        let dir = Anchor::create(path.parent().unwrap_or(&path), 0o755)?;
        let mut new = tempfile::NamedTempFile::new_in(dir.path())?;
        new.write_all(&setting.bytes)?;
        fchown(&new, Some(setting.uid), Some(setting.gid))?;
        new.as_file()
            .set_permissions(Permissions::from_mode(setting.mode))?;
        new.as_file().sync_all()?;
        new.persist(Entry::of(&path)?)?;
        dir.sync()
    };
    write().map_err(cannot("write", &setting.path))
}

fn staged(config_file: &Path) -> PathBuf {
    aside(config_file).join("staged.json")
}

/// Stores settings for [`install_staged`], so that the rescue needs no repository.
pub(super) fn stage<'a>(
    settings: impl Iterator<Item = &'a Setting>,
    config_file: &Path,
) -> Result<(), Failure> {
    let (all, path) = (
        Vec::from_iter(settings.map(|s| (s, &s.bytes))),
        staged(config_file),
    );
    let write = || durable::write(&path, &serde_json::to_vec(&all)?, 0o600, true);
    write().map_err(cannot("write", &path))
}

pub(super) fn install_staged(config_file: &Path) -> Result<(), Failure> {
    let path = staged(config_file);
    let read = || -> io::Result<Vec<(Setting, Vec<u8>)>> {
        Ok(serde_json::from_slice(&bounded::read(&path)?)?)
    };
    let mut all = read().map_err(cannot("read", &path))?.into_iter();
    all.try_for_each(|(setting, bytes)| install(&Setting { bytes, ..setting }, config_file))
}

pub(super) fn remove_staged(config_file: &Path) -> Result<(), Failure> {
    let path = staged(config_file);
    match path.symlink_metadata() {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        _ => durable::remove(&path).map_err(cannot("remove", &path)),
    }
}

/// `replctl restore --only-settings`. It stops nothing, and replaces each file at once.
pub(super) struct OnlySettings<'a> {
    pub(super) backup: &'a Description,
    pub(super) config_file: &'a Path,
    /// The settings of the last plan, with this host's ids.
    pub(super) planned: Vec<Setting>,
}

impl Procedure for OnlySettings<'_> {
    type Step = Install;

    fn plan(&mut self) -> Result<Plan<Install>, Failure> {
        let fit = Fit::of(self.backup)?;
        let facts = observe(self.backup, &fit, self.config_file);
        self.planned = fit.settings;
        Ok(Plan {
            warnings: warnings(Code::OtherSettings, fit.warnings),
            ..plan(&facts, &aside(self.config_file))?
        })
    }

    fn way_back(&mut self) -> Result<Plan<Install>, Failure> {
        Ok(Plan::new(
            Vec::new(),
            "Repeat the command to restore the other files",
        ))
    }

    fn apply(&mut self, Install(path): &Install) -> Result<(), Failure> {
        let mut chosen = self.planned.iter().filter(|s| s.path == *path);
        chosen.try_for_each(|setting| install(setting, self.config_file))
    }

    fn next_attempt(&self) -> String {
        "replctl restore --only-settings".to_owned()
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn staged_settings_are_installed_later_and_the_first_original_stays() {
        let dir = tempfile::tempdir().unwrap();
        let [config, path] = ["pbx.toml", "odbc.ini"].map(|name| dir.path().join(name));
        fs::write(&path, "own").unwrap();
        let mut setting = Setting::read(&path).unwrap();
        setting.bytes = b"\xff".into();
        stage([&setting].into_iter(), &config).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"own");
        for _ in 0..2 {
            install_staged(&config).unwrap();
            assert_eq!(fs::read(&path).unwrap(), b"\xff");
            assert_eq!(fs::read(setting.below(&aside(&config))).unwrap(), b"own");
        }
    }
}
