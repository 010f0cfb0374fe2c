//! Compares a standby with the active host's footprint, and words the differences.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use repl_base::system::mounts;
use repl_cluster::admin::{Advice, Code, Problem};
use repl_cluster::config::{Config, Node};
use repl_cluster::host::mount_table::Mount;
use repl_cluster::host::path_watch::PathWatch;
use repl_cluster::manager::admin::inventory::Kind;
use repl_cluster::manager::node::protection::id_of;

use super::accounts::Account;
use super::build::is_in_open_list;
use super::libraries::library_of;
use super::look::Look;
use super::series::Series;
use super::{Examiner, Footprint, Item, Reason, directories, named};
use crate::files::carry::Ledger;
use crate::files::class::{self, Class, Site, is_mailer};
use crate::files::packages;
use crate::files::words::{arguments, some_of, word};

const EFFECT: &str = "so the service may not work on one of them";
const CARRIED_AT_ONCE_MAX: usize = 12;
/// Every program loads those that the host's own settings name.
const LOGIN_MODULES: [&str; 3] = ["libnss-", "libpam-", "sssd"];

/// A file that differs.
struct Mismatch<'a> {
    path: &'a PathBuf,
    item: &'a Item,
    theirs: &'a Look,
    own: Look,
}

impl Mismatch<'_> {
    /// Whether the file is the service's alone, so that it had best follow the service.
    fn suits_carrying(&self) -> bool {
        matches!(
            self.theirs,
            Look::File {
                is_program: false,
                ..
            } | Look::Link(_)
        ) && self.item.package.is_none()
            && self.item.reason != Reason::Listed
            && !class::is_shared(self.path)
            && library_of(self.path).is_none()
    }

    /// Returns the file's library if this host lacks all of it. A script loads more files later.
    fn missing_library(&self) -> Option<&Path> {
        library_of(self.path).filter(|top| {
            self.item.is_fixed
                && self.item.package.is_none()
                && top.symlink_metadata().is_err()
                && named::is_fixed(top)
        })
    }
}

struct Comparison<'a> {
    config: &'a Config,
    site: Site<'a>,
    active: &'a Node,
    model: &'a Footprint,
    examiner: &'a mut Examiner,
    /// Another release of a distribution has other packages. The servers' versions have their own rule.
    has_same_system: bool,
}

impl Examiner {
    /// `watch` reports when the result may have changed on this host.
    pub fn compare(
        &mut self,
        config: &Config,
        site: Site<'_>,
        model: &Footprint,
        watch: &PathWatch,
    ) -> Vec<Problem> {
        let Ok((_, active)) = config.node(&model.host) else {
            return Vec::new();
        };
        self.refresh(watch);
        let has_same_system = model.system == packages::system();
        let of_others = self
            .neighbours
            .findings(site, model, &mut self.packages, watch);
        let mut comparison = Comparison {
            config,
            site,
            active,
            model,
            examiner: self,
            has_same_system,
        };
        // A package brings its account and its files, so its advice comes first.
        [
            comparison.packages(),
            comparison.accounts(),
            comparison.owners(),
            directories::findings(site, model, watch),
            comparison.files(watch),
            of_others,
        ]
        .concat()
    }
}

fn finding(text: String, advice: Vec<Advice>) -> Problem {
    Problem::warning(Code::OtherSettings, text).with(advice)
}

fn notice(text: String, remedy: &str) -> Problem {
    Problem::notice(Code::OtherSettings, text).fix(remedy)
}

/// Whether a name from another host cannot pass for an option.
fn is_name(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '_') && !name.contains('/')
}

impl<'a> Comparison<'a> {
    /// Returns a package's version on the active host, and on this one.
    fn versions(&self, name: &str) -> (Option<&String>, Option<&String>) {
        let theirs = self
            .model
            .packages
            .get(name)
            .and_then(|package| package.version.as_ref());
        (theirs, self.examiner.packages.versions.get(name))
    }

    /// Whether another package may do the same work on the host that lacks this one.
    fn has_substitute(&self, name: &str) -> bool {
        let sends_mail = is_mailer(name)
            || matches!(&self.model.packages[name].reason, Reason::ReadBy(program) if is_mailer(program));
        let has_version = name.starts_with("lib") || name.contains(|c: char| c.is_ascii_digit());
        sends_mail && Path::new("/usr/sbin/sendmail").exists()
            || has_version && !self.has_same_system
            || LOGIN_MODULES.iter().any(|start| name.starts_with(start))
    }

    fn owners(&self) -> Vec<Problem> {
        let me = &self.site.node.name;
        let is_missing = |(kind, name): &&(Kind, String)| {
            is_name(name) && id_of(*kind, name).is_none() && !self.model.accounts.contains_key(name)
        };
        let describe = |(kind, name): &(Kind, String)| {
            let name = word(name);
            let noun = crate::hosts::noun(*kind);
            let command = match kind {
                Kind::User => format!("id {name} || useradd --system --no-user-group {name}"),
                Kind::Group => format!("groupadd -f --system {name}"),
            };
            let text = format!("{me} lacks the {noun} {name}, so it cannot install a carried file");
            finding(
                text,
                vec![Advice::run(me, format!("create the {noun}"), command)],
            )
        };
        self.model
            .owners
            .iter()
            .filter(is_missing)
            .map(describe)
            .collect()
    }

    fn packages(&self) -> Vec<Problem> {
        let (active, me) = (&self.active.name, &self.site.node.name);
        let (mut lacking_here, mut lacking_there, mut others) =
            (Vec::new(), Vec::new(), Vec::new());
        for name in self.model.packages.keys().filter(|name| is_name(name)) {
            match self.versions(name) {
                (theirs, own) if theirs == own => {}
                (Some(_), None) if !self.has_substitute(name) => lacking_here.push(name),
                (None, Some(_)) if !self.has_substitute(name) => lacking_there.push(name),
                _ => others.push(word(name)),
            }
        }
        let lacks = |(host, names): (&String, Vec<&String>)| {
            let command = packages::install_command(&arguments(&names)?);
            let list = some_of(
                names
                    .iter()
                    .map(|name| format!("{} ({})", word(name), self.model.packages[*name].reason)),
            );
            let text =
                format!("{host} lacks the package {list}, so the service may not work there");
            Some(finding(
                text,
                vec![Advice::run(host, "install the missing packages", command)],
            ))
        };
        let mut found = Vec::from_iter(
            [(me, lacking_here), (active, lacking_there)]
                .into_iter()
                .filter_map(lacks),
        );
        if !others.is_empty() {
            let text = format!(
                "{active} and {me} have different versions of {}",
                some_of(others)
            );
            found.push(notice(text, "update the host that is behind"));
        }
        found
    }

    fn accounts(&mut self) -> Vec<Problem> {
        let (active, me) = (&self.active.name, &self.site.node.name);
        let judge = |(name, theirs): (&String, &Account)| {
            let (user, id) = (word(name), theirs.id);
            let (fault, step) = match self.examiner.account(name) {
                None => {
                    let option = if theirs.owns_directory {
                        format!(" --uid {id}")
                    } else {
                        String::new()
                    };
                    (
                        "is missing".to_owned(),
                        Advice::run(
                            me,
                            "create the account",
                            format!("useradd --system{option} {user}"),
                        ),
                    )
                }
                Some(own) if theirs.owns_directory && own.id != id => (
                    format!("has the id {} instead of {id}", own.id),
                    Advice::replctl(
                        self.config,
                        me,
                        "print the commands that change the id",
                        "protect --dry-run",
                    ),
                ),
                Some(own) => {
                    let groups = Vec::from_iter(
                        theirs
                            .groups
                            .difference(&own.groups)
                            .filter(|name| is_name(name))
                            .map(word),
                    );
                    let steps = groups.iter().map(|group| {
                        format!("groupadd -f --system {group} && usermod -aG {group} {user}")
                    });
                    let command = steps.reduce(|first, second| format!("{first} && {second}"))?;
                    (
                        format!("is not in the group {}", some_of(groups)),
                        Advice::run(me, "add it to the same groups", command),
                    )
                }
            };
            let text = format!(
                "unlike on {active}, the account {user} {fault} on {me}, so the service may not work there"
            );
            Some(finding(text, vec![step]))
        };
        self.model
            .accounts
            .iter()
            .filter(|(name, _)| is_name(name))
            .filter_map(judge)
            .collect()
    }

    /// Returns the place of a file on this host, if this host's own config lets it be compared.
    fn own_place(&self, table: &[Mount], path: &Path) -> Option<PathBuf> {
        let place = mounts::real(table, path.parent()?).join(path.file_name()?);
        let is_compared = [path, &place]
            .iter()
            .all(|path| self.site.class_of(path) == Class::Compared);
        (path.is_absolute() && is_compared && !mounts::may_hang(table, &place)).then_some(place)
    }

    fn files(&mut self, watch: &PathWatch) -> Vec<Problem> {
        let (table, mut grave, mut slight) = (mounts::around_shares(), Vec::new(), Vec::new());
        let (series, mut tops) = (Series::of(self.model), BTreeSet::new());
        for (path, item) in &self.model.files {
            let Some((theirs, place)) = item
                .look
                .as_ref()
                .and_then(|look| Some((look, self.own_place(&table, path)?)))
            else {
                continue;
            };
            watch.add_file(&place);
            // The service cannot use a file that root cannot read.
            let own = self.examiner.look_at(&place).unwrap_or(Look::Missing);
            let versions = item.package.as_deref().map(|name| self.versions(name));
            if theirs.agrees_with(&own, &item.reason) || matches!(versions, Some((_, None))) {
                continue;
            }
            if let Some(top) = series.top(path, item) {
                tops.insert(top);
                continue;
            }
            // Two builds of the same source differ.
            let is_own_build = theirs.is_program()
                && own.is_program()
                && servers::phones().any(|phone| path.to_string_lossy().contains(phone.key));
            let is_slight = versions.is_some_and(|(theirs, own)| theirs != own) && !item.is_edited
                || is_own_build
                || class::is_mail_setting(path)
                || !self.has_same_system && class::is_shared(path);
            if is_slight { &mut slight } else { &mut grave }.push(Mismatch {
                path,
                item,
                theirs,
                own,
            });
        }
        let mut found = Vec::new();
        if !grave.is_empty() {
            found.push(finding(
                format!("{}, {EFFECT}", self.text(&grave)),
                self.advice(&grave),
            ));
        }
        if !slight.is_empty() {
            let remedy = "make them equal, or accept a difference with replctl files local PATH";
            found.push(notice(self.text(&slight), remedy));
        }
        found.extend(
            tops.into_iter()
                .map(|top| series.finding(self.config, self.site, top)),
        );
        found.extend(self.own_drop_ins(watch));
        found.extend(self.own_carried_settings(watch));
        found
    }

    /// A start leaves this host's own files in place, and a server would read some of them.
    fn own_carried_settings(&self, watch: &PathWatch) -> Option<Problem> {
        let ledger = Ledger::peek(&self.site.node.data_dir, watch);
        let own = ledger.unshared().filter(|path| {
            (is_in_open_list(path) || self.site.service.carry.contains(path))
                && !class::is_job(path)
                && !class::is_leftover(path)
                && self.model.has_carried(self.site, path) == Some(false)
        });
        let (me, names) = (&self.site.node.name, some_of(own.map(word)));
        let text = format!("only {me} has {names}, which the service may read there");
        let remedy = "remove it, unless another server needs it";
        (!names.is_empty()).then(|| notice(text, remedy))
    }

    /// The footprint cannot list a drop-in that only the standby has.
    fn own_drop_ins(&self, watch: &PathWatch) -> Option<Problem> {
        let members = self.model.members.iter().filter(|unit| is_name(unit));
        let units = Vec::from_iter(self.site.service.units.iter().chain(members).cloned());
        let places =
            super::processes::native_units(&units).flat_map(|unit| named::unit_places(unit));
        let dirs = places
            .map(|(_, dir)| dir)
            .filter(|dir| dir.starts_with("/etc"))
            .inspect(|dir| watch.add_entries(dir));
        let mut files = Vec::from_iter(dirs.flat_map(repl_base::system::paths::paths_in));
        files.retain(|file| {
            named::is_drop_in(file)
                && !self.model.files.contains_key(file)
                && self.site.class_of(file) == Class::Compared
        });
        files.sort();
        let text = format!(
            "only {} has {}",
            self.site.node.name,
            some_of(files.iter().map(word))
        );
        let remedy = "remove it, or accept it with replctl files local PATH";
        (!files.is_empty()).then(|| notice(text, remedy))
    }

    fn text(&self, files: &[Mismatch<'a>]) -> String {
        let (active, me) = (&self.active.name, &self.site.node.name);
        let shown = |file: &Mismatch<'_>| {
            let state = match (file.theirs, &file.own) {
                (Look::Missing, _) => format!(", missing on {active}"),
                (_, Look::Missing) => format!(", missing on {me}"),
                _ => String::new(),
            };
            format!("{} ({}{state})", word(file.path), file.item.reason)
        };
        format!(
            "{active} and {me} differ in {}",
            some_of(files.iter().map(shown))
        )
    }

    /// After a failover the active host may be the one with the wrong files, so the operator chooses.
    fn advice(&self, files: &[Mismatch<'a>]) -> Vec<Advice> {
        let (active, me) = (self.active, self.site.node);
        let chosen = |is_chosen: &dyn Fn(&Mismatch<'_>) -> bool| {
            arguments(
                files
                    .iter()
                    .filter(|file| is_chosen(file) && file.missing_library().is_none())
                    .map(|file| file.path),
            )
        };
        let if_right =
            |node: &Node, what| format!("if the files of {} are the right ones, {what}", node.name);
        let reload = |paths: &str, prefix: String| match paths.contains("/systemd/system/") {
            true => format!(" && {prefix}systemctl daemon-reload"),
            false => String::new(),
        };
        // Without -r, rsync gives a directory only its owner and mode.
        let copy = |from: &Node, to: &Node, paths: String| {
            let target = to.copy_target();
            let reload = reload(
                &paths,
                format!("ssh {} ", target.trim_matches(['\'', '[', ']'])),
            );
            Advice::run(
                &from.name,
                if_right(from, "copy them"),
                format!("rsync -acRK --no-r -d {paths} {target}:/{reload}"),
            )
        };
        let loss = |node: &Node| format!("the present contents of these files on {}", node.name);
        // Each path of `carry` takes a line in the config, so many files are copied instead.
        let are_few =
            files.iter().filter(|file| file.suits_carrying()).count() <= CARRIED_AT_ONCE_MAX;
        // rsync and rm would follow another account's link, which carrying does not.
        let is_fixed = |file: &Mismatch<'_>| file.item.is_fixed && named::is_fixed(file.path);
        let is_carried = |file: &Mismatch<'_>| match is_fixed(file) {
            true => are_few && file.suits_carrying(),
            false => matches!(file.theirs, Look::File { .. } | Look::Link(_)),
        };
        let is_copied = |file: &Mismatch<'_>| {
            is_fixed(file) && !is_carried(file) && *file.theirs != Look::Missing
        };
        let is_at_risk =
            |file: &Mismatch<'_>| matches!(file.own, Look::File { .. } | Look::Link(_));
        // Outside a directory such as `conf.d`, a missing file stays listed only if the service needs it.
        let is_needed =
            |file: &Mismatch<'_>| *file.theirs == Look::Missing && !is_in_open_list(file.path);
        let libraries = BTreeSet::from_iter(files.iter().filter_map(Mismatch::missing_library));
        let steps = [
            arguments(libraries).map(|paths| {
                let text = format!("install the same libraries on {}, or copy them", me.name);
                Advice::run(
                    &active.name,
                    text,
                    format!("rsync -aRK {paths} {}:/", me.copy_target()),
                )
            }),
            chosen(&|file| is_fixed(file) && is_needed(file)).map(|paths| copy(me, active, paths)),
            chosen(&is_carried).map(|paths| {
                let text = if_right(active, "let them follow the service");
                Advice::replctl(
                    self.config,
                    &active.name,
                    text,
                    &format!("files carry --yes {paths}"),
                )
            }),
            chosen(&|file| is_copied(file) && !is_at_risk(file))
                .map(|paths| copy(active, me, paths)),
            Some(Advice::manual(
                &active.name,
                "make any other path equal; if one is meant to differ, run replctl files local PATH",
            )),
            chosen(&|file| is_copied(file) && is_at_risk(file))
                .map(|paths| copy(active, me, paths).losing(loss(me))),
            chosen(&|file| {
                is_fixed(file)
                    && *file.theirs == Look::Missing
                    && is_at_risk(file)
                    && file.item.package.is_none()
                    && !is_needed(file)
            })
            .map(|paths| {
                let command = format!("rm {paths}{}", reload(&paths, String::new()));
                Advice::run(
                    &me.name,
                    if_right(active, "remove those that it lacks"),
                    command,
                )
                .losing(loss(me))
            }),
            chosen(&|file| file.own != Look::Missing && is_fixed(file) && !is_needed(file))
                .map(|paths| copy(me, active, paths).losing(loss(active))),
        ];
        steps.into_iter().flatten().collect()
    }
}
