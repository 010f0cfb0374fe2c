//! The text of a config file, however an editor saved it, and the characters in it that came with a copy from a web page, a chat or a
//! word processor: they look like others, or like nothing at all.
//!
//! In comments every character is fine. Elsewhere one that nobody sees is refused also where TOML would take it, in a path for example:
//! who means it writes it as `\u00A0`. One that can be seen is named where its line is refused.

use std::fmt;

use toml_parser::Source;
use toml_parser::lexer::TokenKind;

/// The bytes of a file as text; `None` if they are none. What is no character in it becomes U+FFFD, which is refused outside of comments.
pub(crate) fn decode(bytes: &[u8]) -> Option<String> {
    let units = |of: fn([u8; 2]) -> u16| {
        let units: Vec<u16> = bytes.chunks_exact(2).map(|b| of([b[0], b[1]])).collect();
        String::from_utf16_lossy(&units)
    };
    // Without a mark at its beginning UTF-16 is known by the zeroes of its first character, which is ASCII in every config.
    let text = match bytes {
        [0xff, 0xfe, ..] | [1..=0xff, 0, ..] => units(u16::from_le_bytes),
        [0xfe, 0xff, ..] | [0, 1..=0xff, ..] => units(u16::from_be_bytes),
        _ => String::from_utf8_lossy(bytes).into_owned(),
    };
    if text.contains('\0') {
        return None;
    }
    let text = text.strip_prefix('\u{feff}').unwrap_or(&text);
    // Lines that end as those of old Macs do.
    Some(if text.contains('\n') {
        text.to_owned()
    } else {
        text.replace('\r', "\n")
    })
}

/// A character that does not belong where it stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Character(char);

impl Character {
    /// The first character of a text that is not ASCII, or can not be seen.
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

/// Whether nobody sees it, or takes it for a plain space.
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

/// The characters outside of comments that are not ASCII, or can not be seen, each with its line.
fn unusual(text: &str) -> impl Iterator<Item = (usize, char)> {
    let tokens = Source::new(text).lex();
    let tokens = tokens.filter(|token| token.kind() != TokenKind::Comment);
    let unusual = tokens.flat_map(move |token| {
        let span = token.span().start()..token.span().end();
        let chars = text.get(span.clone()).unwrap_or_default().char_indices();
        let unusual = chars.filter(|(_, c)| is_unusual(*c));
        unusual.map(move |(at, c)| (span.start + at, c))
    });
    // There can be as many as the file has room for, so lines are counted on from one to the next.
    unusual.scan((1, 0), move |(line, counted), (at, c)| {
        let between = &text.as_bytes()[*counted..at];
        *line += between.iter().filter(|&&byte| byte == b'\n').count();
        *counted = at;
        Some((*line, c))
    })
}

/// The first character that nobody sees, its line, and how many lines after that have some too.
pub(super) fn invisible(text: &str) -> Option<(usize, Character, usize)> {
    let mut found = unusual(text).filter(|(_, c)| is_invisible(*c));
    let (line, first) = found.next()?;
    let mut lines: Vec<usize> = found.map(|(other, _)| other).collect();
    lines.dedup();
    let more = lines.iter().filter(|other| **other != line).count();
    Some((line, Character(first), more))
}

/// The first character of a line that is not ASCII.
pub(super) fn unusual_in(text: &str, line: usize) -> Option<Character> {
    let found = unusual(text).find(|(at, _)| *at == line);
    found.map(|(_, c)| Character(c))
}
