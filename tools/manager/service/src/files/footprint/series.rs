//! Recognises the files that the service makes under ever new names, such as a prompt for each call.
//! The advice for them concerns their directory, because a copy would help only until the next call.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::path::Path;

use repl_cluster::admin::{Advice, Code, Problem};
use repl_cluster::config::Config;

use super::look::Look;
use super::{Footprint, Item, named};
use crate::files::class::{self, Site};
use crate::files::words::word;
use crate::systems::roots;

/// More written files than this in one directory are a series, whatever their names.
const SINGLE_FILES_MAX: usize = 12;
const COMMON_DIRS: [&str; 6] = ["/home", "/opt", "/root", "/srv", "/usr/local", "/var/spool"];

/// Whether the last name of a path looks like a date, a number or a checksum.
pub(super) fn is_variable(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let stem = name.split('.').next().unwrap_or_default();
    let digit_count = name.bytes().filter(u8::is_ascii_digit).count();
    let is_hexadecimal = stem.bytes().all(|byte| byte.is_ascii_hexdigit());
    !stem.is_empty() && (digit_count >= 4 || is_hexadecimal && (digit_count > 0 || stem.len() <= 2))
}

/// The extension and the owner of a file.
type Sort<'a> = (Option<&'a OsStr>, &'a str);

fn sort_of<'a>(path: &'a Path, item: &'a Item) -> Option<Sort<'a>> {
    match (&item.look, &item.package) {
        (Some(Look::File { owner, .. }), None) => Some((path.extension(), owner)),
        _ => None,
    }
}

/// Returns the directory of a file, without levels such as one for each day.
fn top_of(file: &Path) -> &Path {
    let mut dirs = file.ancestors().skip(1);
    dirs.find(|dir| !is_variable(dir) || dir.iter().count() <= 3)
        .unwrap_or(file)
}

pub(super) struct Series<'a> {
    model: &'a Footprint,
    /// The directories with a series, each with the sorts of its written files.
    tops: BTreeMap<&'a Path, BTreeSet<Sort<'a>>>,
}

impl<'a> Series<'a> {
    pub(super) fn of(model: &'a Footprint) -> Self {
        let mut written = BTreeMap::<_, Vec<_>>::new();
        for (path, item) in model
            .files
            .iter()
            .filter(|(path, _)| model.is_written(path))
        {
            written.entry(top_of(path)).or_default().push((path, item));
        }
        written.retain(|top, files| {
            files.len() > SINGLE_FILES_MAX
                || files.iter().any(|(path, _)| {
                    is_variable(path) || named::is_sound(path) || path.parent() != Some(*top)
                })
        });
        let tops = written.into_iter().map(|(top, files)| {
            let sorts = files
                .into_iter()
                .filter_map(|(path, item)| sort_of(path, item));
            (top, sorts.collect())
        });
        Self {
            model,
            tops: tops.collect(),
        }
    }

    /// Returns the directory of the series to which a file belongs. Not every write has been seen.
    pub(super) fn top(&self, path: &'a Path, item: &'a Item) -> Option<&'a Path> {
        let (top, sorts) = self.tops.get_key_value(top_of(path))?;
        let is_alike =
            sort_of(path, item).is_some_and(|sort| sort.0.is_some() && sorts.contains(&sort));
        (self.model.is_written(path) || is_alike).then_some(*top)
    }

    /// Whether `local` on this directory would hide other files too.
    fn is_mixed(&self, site: Site<'_>, top: &Path) -> bool {
        let mut listed = roots(site.service).chain(&site.service.carry);
        class::is_of_one_host(top)
            || COMMON_DIRS.iter().any(|dir| top == Path::new(dir))
            || listed.any(|path| path.starts_with(top))
            || self.model.files.iter().any(|(path, item)| {
                path.starts_with(top)
                    && matches!(item.look, Some(Look::File { .. }))
                    && self.top(path, item).is_none()
            })
    }

    /// The text names no file, so a further one raises no new alert.
    pub(super) fn finding(&self, config: &Config, site: Site<'_>, top: &Path) -> Problem {
        let (active, dir) = (&self.model.host, word(top));
        let text = format!(
            "the service writes files to {dir} and reads them again, but they do not follow it to {}",
            site.node.name
        );
        let condition = "if the service can lose these files";
        let advice = [
            match self.is_mixed(site, top) {
                true => Advice::manual(
                    active,
                    format!(
                        "{condition}, let it write them below /var/cache, and delete the old ones"
                    ),
                ),
                false => Advice::replctl(
                    config,
                    active,
                    format!("{condition}, let each host have its own"),
                    &format!("files local --yes {dir}"),
                ),
            },
            Advice::manual(
                active,
                "otherwise add their directory to directories under [service], and run replctl adjust --all",
            ),
        ];
        Problem::warning(Code::OtherSettings, text).with(advice)
    }
}
