//! The programs whose versions the hosts compare, and the meaning of a difference.

use crate::unit::release_after;

/// A program that prints its version.
#[derive(Debug)]
pub struct Program {
    /// The file name.
    pub name: &'static str,
    /// The option that prints the version.
    pub option: &'static str,
    /// The meaning of a difference.
    pub rule: VersionRule,
    /// Whether the question must run under another process name. A package may take any process with
    /// the server's name for a server, and abort its upgrade if it cannot stop that one.
    pub hides_name: bool,
    /// The places of the program, if a host can have several releases.
    pub releases: Option<Releases>,
    /// This version counts only while a host does not report the named program.
    pub stands_in_for: Option<&'static str>,
}

impl Program {
    pub(crate) const fn new(name: &'static str, option: &'static str, rule: VersionRule) -> Self {
        Self {
            name,
            option,
            rule,
            hides_name: false,
            releases: None,
            stands_in_for: None,
        }
    }
}

/// The places of a program whose unit names its release.
#[derive(Debug)]
pub struct Releases {
    /// The start of a unit's name, and the program's path with `{}` for the release.
    pub(crate) paths: &'static [(&'static str, &'static str)],
    /// On a host with this directory, a unit without a release only starts the others.
    pub directory: &'static str,
}

impl Releases {
    /// Returns the program's path, if `unit` names a release.
    #[must_use]
    pub fn path_for(&self, unit: &str) -> Option<String> {
        let mut paths = self.paths.iter();
        paths.find_map(|(start, path)| Some(path.replace("{}", release_after(start, unit)?)))
    }
}

/// Divides the versions into releases. The versions of one release can take over from each other.
#[derive(Debug, Clone, Copy)]
pub struct VersionRule {
    /// How many leading numbers name the release.
    pub(crate) numbers: usize,
    /// From the first version up to but not including the second, each update is a release.
    pub(crate) single_updates: Option<[[u32; 3]; 2]>,
    /// The effect of a start with another release.
    pub other_release: OtherRelease,
}

/// How a program treats the files of another release.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OtherRelease {
    /// The program may not read all of them.
    MayDiffer,
    /// A newer release converts them for good, and an older one refuses them.
    Converts,
    /// The program refuses them.
    Refuses,
}

impl VersionRule {
    /// The rule for most programs.
    pub const USUAL: Self = Self::new(2, OtherRelease::MayDiffer);

    pub(crate) const fn new(numbers: usize, other_release: OtherRelease) -> Self {
        Self {
            numbers,
            single_updates: None,
            other_release,
        }
    }

    /// Returns numbers that are equal within a release, and greater for a newer release.
    #[must_use]
    pub fn release(&self, version: &str) -> Vec<u32> {
        let words = version.split(|c: char| !c.is_ascii_digit());
        let all: Vec<u32> = words.flat_map(str::parse).take(3).collect();
        let release = &all[..all.len().min(self.numbers)];
        match self.single_updates {
            Some([first, end]) if (&first[..]..&end[..]).contains(&&all[..]) => all,
            Some([_, end]) if release == &end[..self.numbers] => end.to_vec(),
            _ => release.to_vec(),
        }
    }
}
