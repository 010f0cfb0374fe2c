//! Typed access to a TOML table, with a line number in every error.

use std::net::SocketAddr;
use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::keys::Section;
use super::limits::Time;
use super::{BLOCK_BYTES, NAME_BYTES_MAX, Refusal, VOLUME_BYTES_MAX, size};

/// The most entries of one list.
pub(crate) const ENTRIES_MAX: usize = 64;

/// A config error and its line.
pub(crate) struct Refused {
    pub(crate) line: usize,
    pub(crate) refusal: Box<Refusal>,
}

pub(crate) type Result<T> = std::result::Result<T, Refused>;

/// A value and its byte range in the file.
pub(crate) struct Located<T> {
    pub(crate) value: T,
    pub(crate) span: Range<usize>,
}

/// A TOML table, with the file's text and the table's name for error messages.
pub(crate) struct Table<'t> {
    pub(crate) text: &'t str,
    pub(crate) place: &'static str,
    pub(crate) span: Range<usize>,
    pub(crate) table: &'t DeTable<'t>,
}

impl<'t> Table<'t> {
    pub(crate) fn line(&self, span: &Range<usize>) -> usize {
        line_of(self.text, span.start)
    }

    pub(crate) fn refuse<T>(&self, span: &Range<usize>, refusal: Refusal) -> Result<T> {
        Err(Refused {
            line: line_of(self.text, span.start),
            refusal: Box::new(refusal),
        })
    }

    /// Refuses every key that `section` does not have.
    pub(crate) fn reject_unknown_keys(&self, section: &Section) -> Result<()> {
        let known = section.names();
        // The map is sorted by name, but the error should name the first unknown key in the file.
        let unknown = self
            .table
            .keys()
            .filter(|key| !known.contains(&key.get_ref().as_ref()));
        let Some(key) = unknown.min_by_key(|key| key.span().start) else {
            return Ok(());
        };
        let place = self.place;
        let name = key.get_ref().to_string();
        let nearest = known
            .iter()
            .map(|known| (strsim::osa_distance(&name, known), *known))
            .min();
        self.refuse(
            &key.span(),
            match nearest {
                Some((edit_distance, nearest)) if edit_distance <= 1 + nearest.len() / 4 => {
                    Refusal::UnknownKeyNear {
                        key: name,
                        place,
                        nearest,
                    }
                }
                _ => Refusal::UnknownKey {
                    key: name,
                    place,
                    known: known.join(", "),
                },
            },
        )
    }

    pub(crate) fn get(&self, key: &str) -> Option<&'t Spanned<DeValue<'t>>> {
        self.table.get(key)
    }

    pub(crate) fn missing<T>(&self, key: &'static str, example: &'static str) -> Result<T> {
        self.refuse(
            &self.span,
            Refusal::Missing {
                place: self.place,
                key,
                example,
            },
        )
    }

    pub(crate) fn wrong_type<T>(
        &self,
        key: &'static str,
        value: &Spanned<DeValue<'_>>,
        example: &'static str,
    ) -> Result<T> {
        let found = match value.get_ref() {
            DeValue::String(_) => "a string",
            DeValue::Integer(_) => "a number",
            DeValue::Float(_) => "a fraction",
            DeValue::Boolean(_) => "a boolean",
            DeValue::Datetime(_) => "a date",
            DeValue::Array(_) => "a list",
            DeValue::Table(_) => "a table",
        };
        self.refuse(
            &value.span(),
            Refusal::WrongType {
                key,
                found,
                example,
            },
        )
    }

    pub(crate) fn opt_text(
        &self,
        key: &'static str,
        example: &'static str,
    ) -> Result<Option<Located<&'t str>>> {
        let string = |value| self.string(key, value, example);
        self.get(key).map(string).transpose()
    }

    /// Reads a string that `parse` must accept. `known` describes the accepted ones.
    pub(crate) fn opt_word<T>(
        &self,
        key: &'static str,
        known: &'static str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<Option<T>> {
        let word = |text: Located<&str>| {
            parse(text.value).map_or_else(|| self.unknown(key, &text, known), Ok)
        };
        self.opt_text(key, known)?.map(word).transpose()
    }

    /// Like [`Self::opt_word`], for a list of words with their meanings. The first is the default.
    pub(crate) fn choice<T: Copy>(
        &self,
        key: &'static str,
        known: &'static str,
        all: &[(&str, T)],
    ) -> Result<T> {
        let find = |text: &str| Some(all.iter().find(|(word, _)| *word == text)?.1);
        Ok(self.opt_word(key, known, find)?.unwrap_or(all[0].1))
    }

    pub(crate) fn unknown<T>(
        &self,
        key: &'static str,
        text: &Located<impl ToString>,
        known: &'static str,
    ) -> Result<T> {
        let found = text.value.to_string();
        self.refuse(&text.span, Refusal::UnknownWord { key, found, known })
    }

    /// Reads the value of `key`, or one element of it, as a string.
    pub(crate) fn string(
        &self,
        key: &'static str,
        value: &'t Spanned<DeValue<'t>>,
        example: &'static str,
    ) -> Result<Located<&'t str>> {
        match value.get_ref() {
            DeValue::String(text) => Ok(Located {
                value: text.as_ref(),
                span: value.span(),
            }),
            _ => self.wrong_type(key, value, example),
        }
    }

    pub(crate) fn text(
        &self,
        key: &'static str,
        example: &'static str,
    ) -> Result<Located<&'t str>> {
        match self.opt_text(key, example)? {
            Some(text) => Ok(text),
            None => self.missing(key, example),
        }
    }

    pub(crate) fn name(
        &self,
        key: &'static str,
        example: &'static str,
    ) -> Result<(String, Range<usize>)> {
        let name = self.text(key, example)?;
        if !is_name(name.value) {
            let found = name.value.chars().take(80).collect();
            return self.refuse(&name.span, Refusal::BadName { key, found });
        }
        Ok((name.value.to_owned(), name.span))
    }

    pub(crate) fn opt_integer(
        &self,
        key: &'static str,
        example: &'static str,
    ) -> Result<Option<Located<i128>>> {
        let Some(value) = self.get(key) else {
            return Ok(None);
        };
        let DeValue::Integer(integer) = value.get_ref() else {
            return self.wrong_type(key, value, example);
        };
        match i128::from_str_radix(integer.as_str(), integer.radix()) {
            Ok(number) => Ok(Some(Located {
                value: number,
                span: value.span(),
            })),
            Err(_) => self.wrong_type(key, value, example),
        }
    }

    pub(crate) fn opt_bool(
        &self,
        key: &'static str,
        example: &'static str,
    ) -> Result<Option<bool>> {
        match self.get(key) {
            None => Ok(None),
            Some(value) => match value.get_ref().as_bool() {
                Some(flag) => Ok(Some(flag)),
                None => self.wrong_type(key, value, example),
            },
        }
    }

    pub(crate) fn opt_size(
        &self,
        key: &'static str,
        example: &'static str,
    ) -> Result<Option<Located<u64>>> {
        let Some(value) = self.get(key) else {
            return Ok(None);
        };
        let span = value.span();
        let bytes = match value.get_ref() {
            DeValue::String(text) => size::parse(text),
            DeValue::Integer(_) => match self.opt_integer(key, example)? {
                Some(n) => u64::try_from(n.value).map_err(|_| match n.value {
                    negative @ ..0 => size::SizeError::Negative(negative),
                    huge => size::SizeError::TooLarge(huge.to_string()),
                }),
                None => return Ok(None),
            },
            _ => return self.wrong_type(key, value, example),
        };
        match bytes {
            Err(source) => self.refuse(&span, Refusal::Size { key, source }),
            Ok(bytes) if !bytes.is_multiple_of(BLOCK_BYTES) => {
                self.refuse(&span, Refusal::SizeUnaligned { key, bytes })
            }
            Ok(bytes) if bytes > VOLUME_BYTES_MAX => {
                self.refuse(&span, Refusal::TooLarge { key, bytes })
            }
            Ok(value) => Ok(Some(Located { value, span })),
        }
    }

    pub(crate) fn size(&self, key: &'static str, example: &'static str) -> Result<Located<u64>> {
        match self.opt_size(key, example)? {
            Some(size) => Ok(size),
            None => self.missing(key, example),
        }
    }

    /// Returns the nested table `key`, if present. `example` must have the form "a table \[key\]";
    /// its last word names the table in errors.
    pub(crate) fn section(
        &self,
        key: &'static str,
        example: &'static str,
    ) -> Result<Option<Table<'t>>> {
        let place = example.trim_start_matches("a table ");
        self.get(key)
            .map(|value| self.nested(key, value, place, example))
            .transpose()
    }

    fn nested(
        &self,
        key: &'static str,
        value: &'t Spanned<DeValue<'t>>,
        place: &'static str,
        example: &'static str,
    ) -> Result<Table<'t>> {
        match value.get_ref() {
            DeValue::Table(table) => Ok(Table {
                text: self.text,
                place,
                span: value.span(),
                table,
            }),
            _ => self.wrong_type(key, value, example),
        }
    }

    /// Returns the `[[key]]` tables. Fails if there is none.
    pub(crate) fn tables(&self, key: &'static str, place: &'static str) -> Result<Vec<Table<'t>>> {
        let end = self.text.len()..self.text.len();
        let Some(value) = self.get(key) else {
            return self.refuse(&end, Refusal::None { what: key });
        };
        let DeValue::Array(array) = value.get_ref() else {
            return self.wrong_type(key, value, place);
        };
        if array.is_empty() {
            return self.refuse(&value.span(), Refusal::None { what: key });
        }
        let nested = |value| self.nested(key, value, place, place);
        array.iter().map(nested).collect()
    }

    pub(crate) fn opt_address(&self, key: &'static str) -> Result<Option<Located<SocketAddr>>> {
        let text = self.opt_text(key, "an address such as \"10.0.0.1:7789\"")?;
        text.map(|text| self.address(key, text)).transpose()
    }

    /// Reads the value of `key`, or one element of it, as an IP address with a port.
    pub(crate) fn address(
        &self,
        key: &'static str,
        text: Located<&str>,
    ) -> Result<Located<SocketAddr>> {
        let found = text.value.to_owned();
        match text.value.parse::<SocketAddr>() {
            Err(_) => self.refuse(&text.span, Refusal::BadAddress { key, found }),
            Ok(address) if address.port() == 0 => {
                self.refuse(&text.span, Refusal::PortZero { key, found })
            }
            Ok(value) => Ok(Located {
                value,
                span: text.span,
            }),
        }
    }

    /// Reads a number that `is_valid`. `refusal` gets any other one.
    pub(crate) fn opt_number(
        &self,
        key: &'static str,
        example: &'static str,
        is_valid: impl Fn(&u32) -> bool,
        refusal: impl FnOnce(i128) -> Refusal,
    ) -> Result<Option<u32>> {
        let Some(Located { value, span }) = self.opt_integer(key, example)? else {
            return Ok(None);
        };
        match u32::try_from(value).ok().filter(is_valid) {
            None => self.refuse(&span, refusal(value)),
            number => Ok(number),
        }
    }

    /// Reads a duration in milliseconds.
    pub(crate) fn milliseconds(
        &self,
        key: &'static str,
        example: &'static str,
        time: &Time,
    ) -> Result<Duration> {
        let (least, most) = (*time.range.start(), *time.range.end());
        let refusal = |found| Refusal::OutOfRange {
            key,
            found,
            least,
            most,
        };
        let ms = self.opt_number(key, example, |ms| time.range.contains(ms), refusal)?;
        Ok(Duration::from_millis(ms.unwrap_or(time.default).into()))
    }

    /// Reads a required absolute path that is the same on every node.
    pub(crate) fn required_path(
        &self,
        key: &'static str,
        example: &'static str,
    ) -> Result<PathBuf> {
        self.path(key, &self.text(key, example)?)
    }

    /// Validates an absolute path that is the same on every node.
    pub(crate) fn path(&self, key: &'static str, located: &Located<&str>) -> Result<PathBuf> {
        if located.value.starts_with('/') && !located.value.contains('\0') {
            return Ok(PathBuf::from(located.value));
        }
        let found = located.value.to_owned();
        self.refuse(&located.span, Refusal::BadPath { key, found })
    }

    /// Validates a path that may contain `%n`, and returns it unexpanded.
    pub(crate) fn opt_expandable(
        &self,
        key: &'static str,
        example: &'static str,
    ) -> Result<Option<String>> {
        let Some(text) = self.opt_text(key, example)? else {
            return Ok(None);
        };
        // Validity does not depend on the node's name, so any name will do.
        self.expand(key, &text, "node")?;
        Ok(Some(text.value.to_owned()))
    }

    /// Replaces `%n` with the node's name, and checks that the result is an absolute path.
    pub(crate) fn expand(
        &self,
        key: &'static str,
        located: &Located<&str>,
        node: &str,
    ) -> Result<PathBuf> {
        let found = located.value.to_owned();
        match expanded(located.value, node) {
            None => self.refuse(&located.span, Refusal::BadPercent { key, found }),
            Some(path) if !path.starts_with('/') || path.contains('\0') => {
                self.refuse(&located.span, Refusal::BadPath { key, found })
            }
            Some(path) => Ok(PathBuf::from(path)),
        }
    }

    /// Reads a list of strings. A single string is a list of one.
    pub(crate) fn list(
        &self,
        key: &'static str,
        value: Option<&'t Spanned<DeValue<'t>>>,
        example: &'static str,
    ) -> Result<Vec<Located<&'t str>>> {
        let values: Vec<_> = match value.map(Spanned::get_ref) {
            Some(DeValue::Array(values)) => values.iter().collect(),
            _ => value.into_iter().collect(),
        };
        if let Some(extra) = values.get(ENTRIES_MAX) {
            let text = format!(
                "{key} has {} entries; the limit is {ENTRIES_MAX}",
                values.len()
            );
            return self.refuse(&extra.span(), Refusal::Service(text));
        }
        let string = |value| self.string(key, value, example);
        values.into_iter().map(string).collect()
    }
}

/// Replaces `%n` with the node's name and `%%` with `%`. Returns `None` for any other use of `%`.
pub(crate) fn expanded(text: &str, node: &str) -> Option<String> {
    let mut out = String::new();
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        match c {
            '%' => match chars.next()? {
                'n' => out.push_str(node),
                '%' => out.push('%'),
                _ => return None,
            },
            c => out.push(c),
        }
    }
    Some(out)
}

/// Whether `name` is valid for a resource, node, volume, service or user.
pub fn is_name(name: &str) -> bool {
    let first_ok = name.starts_with(|c: char| c.is_ascii_alphanumeric());
    let known = |b: u8| b.is_ascii_alphanumeric() || b"._-".contains(&b);
    first_ok && name.bytes().all(known) && name.len() <= NAME_BYTES_MAX
}

/// Returns the line of a byte offset, counted from 1.
pub(crate) fn line_of(text: &str, at: usize) -> usize {
    let end = at.min(text.len());
    let lines = 1 + text.as_bytes()[..end]
        .iter()
        .filter(|&&byte| byte == b'\n')
        .count();
    // An offset after the final newline is reported on the last line.
    lines.min(text.lines().count().max(1))
}
