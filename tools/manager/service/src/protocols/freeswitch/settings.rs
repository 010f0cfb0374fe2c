//! Adds lines to FreeSWITCH's settings, and takes them back.
//!
//! No existing line is changed: a later value overrides an earlier one. Each added line begins with
//! a comment that names its [`Purpose`], so the files themselves record what to remove.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

use repl_base::system::anchor::{Anchor, Entry};
use repl_base::system::paths::entries_in;

use super::store;
use super::xml::{self, Tag};

const VARS: &str = "vars.xml";
const CORE: &str = "autoload_configs/switch.conf.xml";
const SOFIA: &str = "autoload_configs/sofia.conf.xml";
const PROFILES: &str = "sip_profiles";
/// The largest of the stock files has 25 KiB.
const FILE_BYTES_MAX: u64 = 8 << 20;
const INDENT: &str = "    ";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// The names under which the server has stored registrations and voicemail.
    Identity,
    /// The server stays on the virtual address.
    Address,
    /// The server stores its calls.
    Recovery,
}

impl Purpose {
    pub const ALL: [Self; 3] = [Self::Identity, Self::Address, Self::Recovery];

    /// Later versions must recognise these texts.
    fn mark(self) -> &'static str {
        match self {
            Self::Identity => "<!-- replctl: identity -->",
            Self::Address => "<!-- replctl: address -->",
            Self::Recovery => "<!-- replctl: recover_calls -->",
        }
    }
}

/// One file. Each character stands for one byte, so that every encoding stays as it is.
#[derive(Clone)]
struct Text {
    name: PathBuf,
    saved: String,
    text: String,
}

impl Text {
    /// Adds a line before the offset `at`.
    fn insert(&mut self, at: usize, purpose: Purpose, tag: &str) {
        let before = self.text[..at].trim_end_matches([' ', '\t']);
        let at = if before.ends_with('\n') {
            before.len()
        } else {
            at
        };
        let end = if self.text.contains("\r\n") {
            "\r\n"
        } else {
            "\n"
        };
        let line = format!("{INDENT}{} {tag}{end}", purpose.mark());
        self.text.insert_str(at, &line);
    }

    /// Returns the range of each added line, and its tag. An editor may have changed the spaces.
    fn added(&self, purpose: Purpose) -> Vec<(std::ops::Range<usize>, &str)> {
        let text = &self.text;
        let line = |tag: Tag<'_>| {
            let before = text[..tag.start].trim_end().strip_suffix(purpose.mark())?;
            let start = before.strip_suffix(INDENT).unwrap_or(before).len();
            let mut ends = ["\r\n", "\n"].into_iter();
            let end = ends.find(|end| text[tag.end..].starts_with(end));
            Some((
                start..tag.end + end.map_or(0, str::len),
                &text[tag.start..tag.end],
            ))
        };
        xml::tags(text).into_iter().filter_map(line).collect()
    }

    /// Sets a parameter in each `element`. Returns whether the file has such an element.
    fn set_param(&mut self, element: &str, purpose: Purpose, (name, value): (&str, &str)) -> bool {
        let text = self.text.clone();
        let tags = xml::tags(&text);
        let elements = xml::elements(&tags, element);
        for tags in elements.iter().rev() {
            if xml::param(tags, name) != Some(value) {
                let tag = format!(r#"<param name="{name}" value="{value}"/>"#);
                self.insert(tags[tags.len() - 1].start, purpose, &tag);
            }
        }
        !elements.is_empty()
    }

    fn variable(&self, name: &str) -> Option<&str> {
        xml::tags(&self.text)
            .iter()
            .rev()
            .find_map(|tag| tag.variable(name))
    }

    /// Sets a variable after the line that sets it now, or else before all others.
    fn set_variable(&mut self, purpose: Purpose, name: &str, value: &str) -> Result<(), String> {
        let tags = xml::tags(&self.text);
        let at = match tags.iter().rfind(|tag| tag.variable(name).is_some()) {
            Some(tag) if tag.variable(name) == Some(value) => return Ok(()),
            Some(tag) => self.text[tag.end..].find('\n').map(|end| tag.end + end + 1),
            None => {
                let first = tags.iter().find(|tag| tag.is("X-PRE-PROCESS"));
                first.map(|tag| {
                    let before = self.text[..tag.start].trim_end();
                    let mut marks = Purpose::ALL.iter();
                    let own = marks.find_map(|other| before.strip_suffix(other.mark()));
                    own.map_or(tag.start, str::len)
                })
            }
        };
        let at = at.ok_or(format!("{VARS} has no place for {name}"))?;
        let tag = format!(r#"<X-PRE-PROCESS cmd="set" data="{name}={value}"/>"#);
        self.insert(at, purpose, &tag);
        Ok(())
    }
}

/// The files that may get a line. Changes stay in memory until [`Settings::save`].
pub struct Settings {
    dir: PathBuf,
    files: Vec<Text>,
}

impl Settings {
    pub fn read(dir: &Path) -> Result<Self, String> {
        let profiles = entries_in(dir.join(PROFILES));
        let mut profiles =
            Vec::from_iter(profiles.map(|entry| Path::new(PROFILES).join(entry.file_name())));
        profiles.retain(|name| name.extension() == Some("xml".as_ref()));
        profiles.sort();
        let mut files = Vec::new();
        for name in [VARS, CORE, SOFIA]
            .map(PathBuf::from)
            .into_iter()
            .chain(profiles)
        {
            match read(&dir.join(&name)) {
                Ok(text) => files.push(Text {
                    name,
                    saved: text.clone(),
                    text,
                }),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(format!("cannot read {:?}: {error}", dir.join(name))),
            }
        }
        let dir = dir.to_owned();
        Ok(Self { dir, files })
    }

    fn file(&mut self, name: &str) -> Result<&mut Text, String> {
        let found = self
            .files
            .iter_mut()
            .find(|file| file.name == Path::new(name));
        found.ok_or(format!("{:?} is missing", self.dir.join(name)))
    }

    fn core_has(&mut self, name: &str) -> Result<bool, String> {
        Ok(xml::param(&xml::tags(&self.file(CORE)?.text), name).is_some())
    }

    fn set_in_core(&mut self, purpose: Purpose, param: (&str, &str)) -> Result<(), String> {
        let is_set = self.file(CORE)?.set_param("settings", purpose, param);
        is_set
            .then_some(())
            .ok_or(format!("{CORE} has no <settings>"))
    }

    fn set_in_profiles(&mut self, purpose: Purpose, param: (&str, &str)) {
        for file in &mut self.files {
            if file.name == Path::new(SOFIA) || file.name.starts_with(PROFILES) {
                file.set_param("settings", purpose, param);
            }
        }
    }

    pub fn has(&self, purpose: Purpose) -> bool {
        self.files
            .iter()
            .any(|file| !file.added(purpose).is_empty())
    }

    pub fn remove(&mut self, purpose: Purpose) {
        for file in &mut self.files {
            while let Some((range, _)) = file.added(purpose).pop() {
                file.text.replace_range(range, "");
            }
        }
    }

    /// Records the two names that would otherwise change with the host and its address.
    pub fn keep_identity(&mut self, host: &str, domain: Option<Ipv4Addr>) -> Result<(), String> {
        if !self.core_has("switchname")? {
            self.set_in_core(Purpose::Identity, ("switchname", host))?;
        }
        let vars = self.file(VARS)?;
        match domain.filter(|_| vars.variable("domain") == Some("$${local_ip_v4}")) {
            Some(domain) => vars.set_variable(Purpose::Identity, "domain", &domain.to_string()),
            None => Ok(()),
        }
    }

    /// Gives the `switchname` of [`Self::keep_identity`] a new value. Returns whether the server now
    /// has the name `host`, which it lacks if the admin has chosen another one.
    pub fn rename(&mut self, host: &str) -> Result<bool, String> {
        let core = self.file(CORE)?;
        if let Some((line, old)) = core.added(Purpose::Identity).pop() {
            let new = format!(r#"<param name="switchname" value="{host}"/>"#);
            let renamed = core.text[line.clone()].replace(old, &new);
            core.text.replace_range(line, &renamed);
        }
        Ok(xml::param(&xml::tags(&core.text), "switchname").is_none_or(|name| name == host))
    }

    /// Whether the core or a profile keeps its rows outside the default SQLite files.
    pub fn has_other_database(&self) -> bool {
        self.files.iter().any(|file| {
            let tags = xml::tags(&file.text);
            let mut names = ["core-db-dsn", "core-db-name", "odbc-dsn", "dbname"].into_iter();
            names.any(|name| xml::param(&tags, name).is_some())
        })
    }

    /// Binds the profiles to the first of the `addresses` in each family, unless they have another one
    /// of them.
    pub fn listen_on(&mut self, addresses: &[IpAddr]) -> Result<(), String> {
        self.remove(Purpose::Address);
        let vars = self.file(VARS)?;
        for (name, is_ipv6) in [("local_ip_v4", false), ("local_ip_v6", true)] {
            let own = vars.variable(name).and_then(|ip| ip.parse().ok());
            if let Some(ip) = addresses.iter().find(|ip| ip.is_ipv6() == is_ipv6)
                && own.is_none_or(|own| !addresses.contains(&own))
            {
                vars.set_variable(Purpose::Address, name, &ip.to_string())?;
            }
        }
        self.keep_address()
    }

    /// Whether the files lack the setting of [`Self::keep_address`].
    pub(super) fn follows_address(mut self) -> bool {
        self.keep_address().is_ok() && self.files.iter().any(|file| file.text != file.saved)
    }

    /// A silenced server would notice that its address is gone, and end all calls to take another.
    fn keep_address(&mut self) -> Result<(), String> {
        let stays = ("auto-restart", "false");
        if !self
            .file(SOFIA)?
            .set_param("global_settings", Purpose::Address, stays)
        {
            self.set_in_profiles(Purpose::Address, stays);
        }
        Ok(())
    }

    pub fn store_calls(&mut self) -> Result<(), String> {
        self.remove(Purpose::Recovery);
        let own = store::COPY.map(|(name, _)| name);
        for name in ["core-db-dsn", "core-db-name"].into_iter().chain(own) {
            if self.core_has(name)? {
                return Err(format!(
                    "call recovery needs FreeSWITCH's default core database: remove {name} from {}",
                    self.dir.join(CORE).display()
                ));
            }
        }
        for param in store::COPY {
            self.set_in_core(Purpose::Recovery, param)?;
        }
        self.set_in_profiles(Purpose::Recovery, ("track-calls", "true"));
        Ok(())
    }

    /// Returns each file that binds a profile to a literal address, with that address.
    pub fn fixed_addresses(&self) -> Vec<(PathBuf, IpAddr)> {
        let mut found = Vec::new();
        for file in &self.files {
            for tags in xml::elements(&xml::tags(&file.text), "profile") {
                let ip = |name| xml::param(tags, name)?.parse().ok();
                let all = ["sip-ip", "rtp-ip"].into_iter().filter_map(ip);
                found.extend(all.map(|ip| (self.dir.join(&file.name), ip)));
            }
        }
        found.dedup();
        found
    }

    /// Whether each start asks a STUN server for the public address.
    pub fn needs_stun(&self) -> bool {
        let mut tags = self.files.iter().flat_map(|file| xml::tags(&file.text));
        tags.any(|tag| tag.is("X-PRE-PROCESS") && tag.attribute("cmd") == Some("stun-set"))
    }

    /// Lists the added lines under the names of their files.
    pub fn additions(&self, purposes: &[Purpose]) -> String {
        let mut text = String::new();
        for file in &self.files {
            let added = purposes.iter().flat_map(|purpose| file.added(*purpose));
            let lines = String::from_iter(added.map(|(_, tag)| format!("    {tag}\n")));
            if !lines.is_empty() {
                text += &format!("  {}\n{lines}", self.dir.join(&file.name).display());
            }
        }
        repl_base::text::lines(&text)
    }

    /// Replaces each changed file, durably and in one step.
    pub fn save(&self) -> Result<(), String> {
        for file in self.files.iter().filter(|file| file.text != file.saved) {
            let path = self.dir.join(&file.name);
            write(&path, &file.text).map_err(|error| format!("cannot write {path:?}: {error}"))?;
        }
        Ok(())
    }
}

/// Fails if the next start could not make the installed server store its calls. Changes no file.
pub fn check_recovery() -> Result<(), String> {
    Settings::read(super::SETTINGS_DIR.as_ref())?.store_calls()
}

fn read(file: &Path) -> io::Result<String> {
    let (reader, mut bytes) = (Anchor::open(file)?.reader()?, Vec::new());
    if reader.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > FILE_BYTES_MAX {
        return Err(io::Error::other("it is larger than 8 MiB"));
    } else if bytes.contains(&0) {
        return Err(io::Error::other("it is UTF-16 or binary; save it as UTF-8"));
    }
    Ok(bytes.into_iter().map(char::from).collect())
}

fn write(file: &Path, text: &str) -> io::Result<()> {
    let old = Anchor::open(file)?;
    let (target, facts) = (Entry::of(old.real())?, old.facts());
    let draft = target.dir.path().join(".replctl-draft");
    let _ = fs::remove_file(&draft);
    let mut new = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&draft)?;
    new.write_all(&Vec::from_iter(text.chars().map(|byte| byte as u8)))?;
    fchown(&new, Some(facts.uid()), Some(facts.gid()))?;
    new.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(
        facts.mode() & 0o777,
    ))?;
    new.sync_all()?;
    fs::rename(draft, &target)?;
    target.dir.sync()
}

#[cfg(test)]
mod tests;
