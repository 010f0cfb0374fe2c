//! The names of a server's main unit.

const SUFFIX: &str = ".service";

/// One form of the name.
#[derive(Debug, Clone, Copy)]
pub enum UnitName {
    /// A full name.
    Exact(&'static str),
    /// Each instance of a template. The text ends with `@`.
    Instances(&'static str),
    /// This text, and then the number of a release.
    Numbered(&'static str),
}

impl UnitName {
    /// Whether the full name `unit` has this form.
    #[must_use]
    pub fn matches(self, unit: &str) -> bool {
        let after = |start| unit.strip_prefix(start)?.strip_suffix(SUFFIX);
        match self {
            Self::Exact(name) => name == unit,
            Self::Instances(start) => after(start).is_some(),
            Self::Numbered(start) => after(start).is_some_and(is_release),
        }
    }

    /// Returns a name or a pattern for `systemctl`. A pattern can match further units.
    #[must_use]
    pub fn pattern(self) -> String {
        match self {
            Self::Exact(name) => name.to_owned(),
            Self::Instances(start) | Self::Numbered(start) => format!("{start}*{SUFFIX}"),
        }
    }

    /// Returns the name without its type, its instance and its number.
    #[must_use]
    pub fn stem(self) -> &'static str {
        let (Self::Exact(name) | Self::Instances(name) | Self::Numbered(name)) = self;
        name.trim_end_matches(SUFFIX).trim_end_matches(['@', '-'])
    }
}

/// Returns the release that follows `start` in a unit's name, such as the 15 of `db@15-main.service`.
pub(crate) fn release_after<'a>(start: &str, unit: &'a str) -> Option<&'a str> {
    let rest = unit.strip_prefix(start)?.strip_suffix(SUFFIX)?;
    let word = rest.split(['@', '-']).next();
    word.filter(|word| is_release(word))
}

fn is_release(word: &str) -> bool {
    let is_number = |part: &str| !part.is_empty() && part.bytes().all(|c| c.is_ascii_digit());
    word.split('.').all(is_number)
}
