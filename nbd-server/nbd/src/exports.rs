//! The table of exports, and whether this node currently serves them.

use thiserror::Error;

use super::protocol::STRING_BYTES_MAX;
use super::terms::Headers;

/// The position of an export in the [`ExportTable`], counted from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ExportIndex(pub usize);

/// Separates a volume's name from the claim of its write lease in an export name.
pub const CLAIM_SEPARATOR: char = '@';

/// The refusal of a volume that is half rewound.
pub const REWINDING: &str =
    "the volume has an unfinished rewind: replctl status shows how to finish or abandon it";

/// An option that names an export, and whose answer depends on the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExportQuery {
    /// The export name, with the claim if it has one.
    pub export: String,
    /// The format that the client has negotiated so far.
    pub headers: Headers,
    /// Whether the option opens the export. Any other option must have no side effects.
    pub opens: bool,
}

impl ExportQuery {
    /// Whether the export name claims a write lease.
    pub fn has_claim(&self) -> bool {
        self.export.contains(CLAIM_SEPARATOR)
    }
}

/// A volume as NBD clients see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Export {
    /// The volume's name.
    pub name: String,
    /// The volume's size in bytes.
    pub size_bytes: u64,
    /// Whether the store can release a range without writing zeroes. TRIM is offered only then.
    pub trims: bool,
    /// Whether writes are refused.
    pub read_only: bool,
}

/// All exports, and whether clients may open them now.
///
/// A session borrows the table for one step at a time and copies the properties of the chosen
/// export. The owner may therefore change the table between steps.
#[derive(Clone, Debug)]
pub struct ExportTable {
    exports: Vec<Export>,
    serving: Result<(), String>,
    stopping: bool,
    takes_claims: bool,
    rewinding: Vec<String>,
}

/// An error in building an [`ExportTable`].
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ExportTableError {
    /// An export has the empty name, which is reserved for the default export.
    #[error("an export needs a name")]
    Unnamed,
    /// The protocol does not allow this name.
    #[error("export names have at most {STRING_BYTES_MAX} bytes and no NUL: {0:?}")]
    BadName(String),
    /// Two exports have the same name.
    #[error("two exports have the name {0:?}")]
    Duplicate(String),
    /// An export's size does not fit in the signed 64-bit integers that clients use.
    #[error("export {name:?} has {size_bytes} bytes, which is more than 2^63 - 1")]
    TooLarge {
        /// The export's name.
        name: String,
        /// The export's size in bytes.
        size_bytes: u64,
    },
}

impl ExportTable {
    /// Creates a table that refuses to open any export until [`set_serving`](Self::set_serving)
    /// allows it. Clients get `reason` as the error message.
    pub fn new(exports: Vec<Export>, reason: impl Into<String>) -> Result<Self, ExportTableError> {
        for (index, export) in exports.iter().enumerate() {
            let name = &export.name;
            if name.is_empty() {
                return Err(ExportTableError::Unnamed);
            }
            if name.len() > STRING_BYTES_MAX || name.contains('\0') {
                return Err(ExportTableError::BadName(name.clone()));
            }
            if exports[..index].iter().any(|earlier| earlier.name == *name) {
                return Err(ExportTableError::Duplicate(name.clone()));
            }
            if i64::try_from(export.size_bytes).is_err() {
                let (name, size_bytes) = (name.clone(), export.size_bytes);
                return Err(ExportTableError::TooLarge { name, size_bytes });
            }
        }
        Ok(Self {
            exports,
            serving: Err(reason.into()),
            stopping: false,
            takes_claims: false,
            rewinding: Vec::new(),
        })
    }

    /// Replaces the exports. `volumes` is in slot order, and an entry with an empty name is an
    /// unused slot.
    pub fn set_exports(&mut self, volumes: impl Iterator<Item = Export>) {
        self.exports.clear();
        self.exports.extend(volumes);
    }

    /// Allows clients to open exports, or refuses INFO and GO with the given message. On a
    /// Secondary the message names the Primary. Sessions that are already in transmission are not
    /// affected.
    pub fn set_serving(&mut self, serving: Result<(), String>) {
        self.serving = serving;
    }

    /// Allows export names with a claim. The owner of each session must then judge every name: see
    /// [`Session::export_query`](super::Session::export_query).
    pub fn take_claims(&mut self) {
        self.takes_claims = true;
    }

    /// Whether the owner of each session judges the export names.
    pub(super) fn judges_names(&self) -> bool {
        self.takes_claims
    }

    /// Returns the volume's name if `name` has a claim and claims are allowed.
    fn claimed_volume<'a>(&self, name: &'a str) -> Option<&'a str> {
        let parts = name.split_once(CLAIM_SEPARATOR);
        parts.filter(|_| self.takes_claims).map(|parts| parts.0)
    }

    /// Names the exports that have an unfinished rewind. Only a claim opens them.
    pub fn set_rewinding(&mut self, names: Vec<String>) {
        self.rewinding = names;
    }

    /// Like [`serving`](Self::serving), for a client that asks for `name`.
    pub(super) fn admits(&self, name: &str) -> Result<(), &str> {
        self.serving()?;
        let is_locked = |(_, export): (_, &Export)| self.rewinding.contains(&export.name);
        if self.claimed_volume(name).is_none() && self.find(name).is_some_and(is_locked) {
            return Err(REWINDING);
        }
        Ok(())
    }

    /// Marks the server as shutting down. Options are then refused with `ERR_SHUTDOWN`, except
    /// ABORT and EXPORT_NAME, which cannot carry an error.
    pub fn stop(&mut self) {
        self.stopping = true;
    }

    /// Whether [`stop`](Self::stop) has been called.
    pub fn is_stopping(&self) -> bool {
        self.stopping
    }

    /// Returns `Ok` if exports may be opened, or else the reason.
    pub fn serving(&self) -> Result<(), &str> {
        self.serving.as_ref().copied().map_err(String::as_str)
    }

    /// Returns the exports with their indexes, skipping unused slots.
    pub fn exports(&self) -> impl Iterator<Item = (ExportIndex, &Export)> {
        let all = (0..).map(ExportIndex).zip(&self.exports);
        all.filter(|(_, export)| !export.name.is_empty())
    }

    /// Looks up an export by name. The empty name matches if there is exactly one export.
    pub fn find(&self, name: &str) -> Option<(ExportIndex, &Export)> {
        let name = self.claimed_volume(name).unwrap_or(name);
        let mut exports = self.exports();
        if name.is_empty() {
            let only = exports.next();
            return only.filter(|_| exports.next().is_none());
        }
        exports.find(|(_, export)| export.name == name)
    }
}

#[cfg(test)]
mod tests;
