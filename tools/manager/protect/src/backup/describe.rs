//! Collects the description of a built-in backup from the volumes and from this host.

use std::collections::BTreeSet;
use std::path::Path;

use repl_base::Failure;
use repl_base::system::anchor::ForeignLink;
use repl_base::system::blkid;
use repl_base::system::paths::below;
use repl_base::system::tree::cannot;
use repl_cluster::config::Config;
use repl_cluster::manager::admin::inventory::{Kind, Query};
use repl_cluster::manager::node::protection::{read_parts, traits_of};
use repl_service::backups::description::{Contents, Description, FORMAT, Setting, Volume};
use repl_service::files::class::is_below;
use repl_service::hosts::accounts_of;
use repl_service::{containers, manifest};
use toml::{Table, Value};

use super::processes::say;

/// A backup of the files that `protect --revert` has left would push out the real ones.
fn refuse_only_drafts(root: &Path, volumes: &[Volume]) -> Result<(), Failure> {
    let mut has_drafts = false;
    for volume in volumes {
        let drafts = Contents::of(&root.join(&volume.name).join(manifest::PROTECT_DRAFTS));
        let drafts = drafts.map_or(0, |(contents, _)| contents.files);
        // The list of directories stays beside the drafts.
        if volume.contents.files > drafts + u64::from(drafts > 0) {
            return Ok(());
        }
        has_drafts |= drafts > 0;
    }
    let text = "the volumes have only old copies of the service's files: run replctl protect, or \
                remove [backup] and run replctl adjust --all";
    match has_drafts {
        true => Err(Failure::Failed(text.to_owned())),
        false => Ok(()),
    }
}

pub(super) fn describe(
    config: &Config,
    root: &Path,
    mut volumes: Vec<Volume>,
) -> Result<Description, Failure> {
    let service = config.service.clone().unwrap_or_default();
    let mut owners = BTreeSet::new();
    for volume in &mut volumes {
        if volume.file_system.is_none() && service.mounts.iter().any(|m| m.volume == volume.name) {
            let image = root
                .join(&volume.name)
                .join(repl_service::backups::description::IMAGE);
            // A wiped volume must not count as a good backup, and push out the real ones.
            let kind = blkid::kind(&image)?.filter(|kind| kind != blkid::AMBIGUOUS);
            kind.ok_or_else(|| {
                failed!(
                    "the service's volume {} has no file system: run replctl restore",
                    volume.name
                )
            })?;
        }
        let (contents, found) = Contents::of(&root.join(&volume.name))?;
        volume.contents = contents;
        owners.extend(found);
    }
    refuse_only_drafts(root, &volumes)?;
    // The ids of a container come from its image, whatever names this host has for them.
    if containers::are_among(&service.units) {
        owners.clear();
        for dir in repl_service::systems::native_directories(&service.units) {
            for mount in &service.mounts {
                let place = below(&root.join(&mount.volume), &dir);
                owners.extend(Contents::of(&place)?.1);
            }
        }
    }
    owners.insert((Kind::User, 0));
    let mut traits = match config.service {
        Some(_) => traits_of(&Query {
            units: service.units.clone(),
            accounts: accounts_of(&owners),
            ..Query::default()
        }),
        None => Default::default(),
    };
    for why in std::mem::take(&mut traits.unknown) {
        say(&format!(
            "warning: the backup lacks some of this host's versions or settings: {why}"
        ));
    }
    // Carried settings stay listed, for a restore by hand or without `carry`.
    traits
        .files
        .retain(|path, _| !is_below(path.as_ref(), repl_service::systems::roots(&service)));
    let mut settings = Vec::new();
    for path in traits
        .files
        .keys()
        .map(Path::new)
        .filter(|path| path.is_file())
    {
        let setting = match Setting::read(path) {
            // A foreign link must neither bring a secret of root into the backup, nor stop it.
            Err(error) if ForeignLink::of(&error).is_some() => {
                say(&format!("warning: {path:?} is left out, because {error}"));
                continue;
            }
            read => read.map_err(cannot("read", path))?,
        };
        owners.extend([(Kind::User, setting.uid), (Kind::Group, setting.gid)]);
        settings.push(setting);
    }
    Ok(Description {
        format: FORMAT,
        volumes,
        accounts: accounts_of(&owners),
        traits,
        settings,
        config: portable(config)?,
    })
}

/// Returns the config without comments and password hashes. All other secrets are in other files.
fn portable(config: &Config) -> Result<Table, Failure> {
    let text = read_parts(config).map_err(Failure::Failed)?.text();
    let mut table: Table = text.parse().expect("read_parts has parsed the text");
    if let Some(Value::Table(web)) = table.get_mut("web") {
        web.remove("passwords");
    }
    // A plain list belongs to the first volume, and a table does not keep the order of its keys.
    if let Some([first, _, ..]) = config.service.as_ref().map(|service| &service.mounts[..])
        && let Some(list @ Value::Array(_)) = table
            .get_mut("service")
            .and_then(|s| s.get_mut("directories"))
    {
        *list = Table::from_iter([(first.volume.clone(), list.clone())]).into();
    }
    Ok(table)
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_stored_config_has_no_passwords_and_no_comments() {
        let site = repl_testing::Site::new("a");
        let text = "resource = 'pbx' # hidden\n[web.passwords]\nanna = 'hidden'\n";
        std::fs::write(&site.config.file, text).unwrap();
        let stored = super::portable(&site.config).unwrap().to_string();
        assert!(
            stored.contains("pbx") && !stored.contains("hidden"),
            "{stored}"
        );
    }
}
