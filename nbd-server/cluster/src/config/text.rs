//! Decodes a config file, and finds invisible or look-alike characters that were pasted from a web
//! page, a chat or a word processor.
//!
//! Comments may contain any character. Elsewhere an invisible character is refused even if TOML
//! accepts it, for example in a path; it can be written as an escape such as `\u00A0`. A visible
//! non-ASCII character is only reported if its line has an error.

use std::fmt;

use toml_parser::Source;
use toml_parser::lexer::TokenKind;

/// Why a file cannot be decoded. The message follows the file's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NotText {
    /// The text has a zero character.
    #[error("is not text, or is UTF-16 without a byte order mark")]
    Binary,
    /// The lines end as in classic Mac OS.
    #[error("ends its lines with CR alone, instead of LF or CRLF")]
    LoneCr,
}

/// Decodes a file in UTF-8, or in the encoding of its byte order mark. Invalid sequences become
/// U+FFFD, which is refused outside of comments.
pub fn decode(bytes: &[u8]) -> Result<String, NotText> {
    let (text, ..) = encoding_rs::UTF_8.decode(bytes);
    if text.contains('\0') {
        Err(NotText::Binary)
    } else if text.trim().contains('\r') && !text.trim().contains('\n') {
        Err(NotText::LoneCr)
    } else {
        Ok(text.into_owned())
    }
}

/// An invisible or non-ASCII character. Its `Display` names it and, where possible, its
/// replacement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Character(char);

impl Character {
    /// Returns the first character of `text` that is invisible or not ASCII.
    pub fn first_unusual(text: &str) -> Option<Self> {
        text.chars().find(|c| is_unusual(*c)).map(Self)
    }
}

impl fmt::Display for Character {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(c) = *self;
        let code = u32::from(c);
        let (what, instead) = match c {
            '\u{fffd}' => {
                return f.write_str("a character that is not UTF-8: save the file as UTF-8");
            }
            '\u{ff01}'..='\u{ff5e}' => {
                let plain = char::from_u32(code - 0xfee0).unwrap_or(c);
                return write!(
                    f,
                    "the wide character {c} (U+{code:04X}): replace it with {plain}"
                );
            }
            '\u{201c}'..='\u{201f}' | '\u{2033}' | '\u{ab}' | '\u{bb}' => ("curly quote", "\""),
            '\u{2018}'..='\u{201b}' | '\u{2032}' | '\u{b4}' => ("curly quote", "'"),
            '\u{2010}'..='\u{2015}' | '\u{2212}' => ("dash", "-"),
            c if c.is_whitespace() => {
                let what = match c {
                    '\u{a0}' | '\u{202f}' => "a no-break space",
                    _ => "a special space",
                };
                return write!(f, "{what} (U+{code:04X}): replace it with a plain space");
            }
            c if is_invisible(c) => {
                return write!(f, "an invisible character (U+{code:04X}): remove it");
            }
            _ => return write!(f, "the character {c} (U+{code:04X})"),
        };
        write!(
            f,
            "the {what} {c} (U+{code:04X}): replace it with {instead}"
        )
    }
}

/// Whether the character is invisible or looks like a plain space.
fn is_invisible(c: char) -> bool {
    let is_format = matches!(c,
        '\u{ad}' | '\u{61c}' | '\u{180e}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{206f}'
        | '\u{3164}' | '\u{fe00}'..='\u{fe0f}' | '\u{feff}' | '\u{fff9}'..='\u{fffd}' | '\u{e0000}'..='\u{e0fff}');
    let is_plain = matches!(c, ' ' | '\t' | '\n' | '\r');
    is_format || !is_plain && (c.is_whitespace() || c.is_control())
}

fn is_unusual(c: char) -> bool {
    !c.is_ascii() || is_invisible(c)
}

/// Returns the invisible and non-ASCII characters outside of comments, each with its line.
fn unusual(text: &str) -> impl Iterator<Item = (usize, char)> {
    let tokens = Source::new(text).lex();
    let tokens = tokens.filter(|token| token.kind() != TokenKind::Comment);
    let unusual = tokens.flat_map(move |token| {
        let span = token.span().start()..token.span().end();
        let chars = text.get(span.clone()).unwrap_or_default().char_indices();
        let unusual = chars.filter(|(_, c)| is_unusual(*c));
        unusual.map(move |(at, c)| (span.start + at, c))
    });
    // Count lines incrementally. A file can be full of such characters, and counting from the start
    // would take quadratic time.
    unusual.scan((1, 0), move |(line, counted), (at, c)| {
        let between = &text.as_bytes()[*counted..at];
        *line += between.iter().filter(|&&byte| byte == b'\n').count();
        *counted = at;
        Some((*line, c))
    })
}

/// Returns the line of the first invisible character, the character, and the number of later lines
/// that have one.
pub(super) fn invisible(text: &str) -> Option<(usize, Character, usize)> {
    let mut found = unusual(text).filter(|(_, c)| is_invisible(*c));
    let (line, first) = found.next()?;
    let mut lines: Vec<usize> = found.map(|(other, _)| other).collect();
    lines.dedup();
    let more = lines.iter().filter(|other| **other != line).count();
    Some((line, Character(first), more))
}

/// Returns the first invisible or non-ASCII character on a line.
pub(super) fn unusual_in(text: &str, line: usize) -> Option<Character> {
    let found = unusual(text).find(|(at, _)| *at == line);
    found.map(|(_, c)| Character(c))
}
