//! The shared secret of a resource: 128 random bits, in a text form that is easy to copy or type.
//!
//! The text is six groups of five characters and ends with a checksum. The alphabet omits I, L, O
//! and U. When parsing, I and L are read as 1, and O as 0.

use std::fmt;

use sha2::{Digest, Sha256};

use crate::config::{NotText, decode};

const ALPHABET: &[u8; 32] = b"0123456789ABCDEFGHJKMNPQRSTVWXYZ";
/// The number of characters without separators. They encode 128 bits and a 22-bit checksum.
const CHARACTERS: usize = 30;
const GROUP: usize = 5;

/// The secret that all hosts of a resource share.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret([u8; 16]);

/// An error in parsing a secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SecretError {
    /// The file cannot be decoded.
    #[error("it {0}")]
    NotText(NotText),
    /// The file contains no secret.
    #[error("it contains no secret")]
    Empty,
    /// The text has too many or too few characters.
    #[error("it has {0} letters and digits, but a secret has {CHARACTERS}: copy all of it")]
    Length(usize),
    /// The text has a character outside the alphabet.
    #[error("it contains {0:?}, but a secret has only digits and letters other than I, L, O and U")]
    Character(char),
    /// The checksum does not match.
    #[error("it contains a typing mistake: compare it with the secret on the other host")]
    Mistake,
    /// One line of a file is invalid.
    #[error("line {line}: {error}")]
    Line {
        /// The line, counted from 1.
        line: usize,
        /// The error on that line.
        error: Box<SecretError>,
    },
}

impl Secret {
    /// Generates a random secret.
    ///
    /// # Errors
    /// Fails if the system provides no random bytes.
    pub fn generate() -> Result<Self, getrandom::Error> {
        let mut bytes = [0; 16];
        getrandom::fill(&mut bytes)?;
        Ok(Self(bytes))
    }

    /// Parses a typed or pasted secret. Case, whitespace, dashes and quotes are ignored.
    ///
    /// # Errors
    /// Fails for an invalid character, a wrong length or a wrong checksum.
    pub fn parse(text: &str) -> Result<Self, SecretError> {
        let mut digits = Vec::new();
        for typed in text.chars().filter(|c| !is_separator(*c)) {
            let c = match typed.to_ascii_uppercase() {
                'O' => '0',
                'I' | 'L' => '1',
                c => c,
            };
            let digit = (0u8..).zip(ALPHABET).find(|(_, a)| char::from(**a) == c);
            let (digit, _) = digit.ok_or(SecretError::Character(typed))?;
            digits.push(digit);
        }
        if digits.len() != CHARACTERS {
            return Err(SecretError::Length(digits.len()));
        }
        let mut bits = [0u8; 20];
        for (index, digit) in digits.iter().enumerate() {
            let (byte, shift) = bit_position(index);
            let [low, high] = (u16::from(*digit) << shift).to_le_bytes();
            bits[byte] |= high;
            bits[byte + 1] |= low;
        }
        let mut secret = Self([0; 16]);
        secret.0.copy_from_slice(&bits[..16]);
        if secret.digits() != digits {
            return Err(SecretError::Mistake);
        }
        Ok(secret)
    }

    /// Parses a file with one secret per line.
    ///
    /// # Errors
    /// Fails if a line is invalid or the file has no secret.
    pub fn parse_file(bytes: &[u8]) -> Result<Vec<Self>, SecretError> {
        let text = decode(bytes).map_err(SecretError::NotText)?;
        let mut secrets = Vec::new();
        for (index, line) in text.lines().enumerate() {
            let line = line.split('#').next().unwrap_or_default();
            if line.chars().all(is_separator) {
                continue;
            }
            let secret = Self::parse(line).map_err(|error| SecretError::Line {
                line: index + 1,
                error: Box::new(error),
            })?;
            if !secrets.contains(&secret) {
                secrets.push(secret);
            }
        }
        if secrets.is_empty() {
            return Err(SecretError::Empty);
        }
        Ok(secrets)
    }

    /// Returns the secret's text form. There is no `Display`, so that a secret is not logged by
    /// mistake.
    pub fn text(&self) -> String {
        let digits = self.digits();
        let letters = digits.iter().map(|d| char::from(ALPHABET[usize::from(*d)]));
        let letters: Vec<char> = letters.collect();
        let groups = letters.chunks(GROUP).map(|group| group.iter().collect());
        groups.collect::<Vec<String>>().join("-")
    }

    /// Returns the raw bytes, for key derivation.
    pub(super) fn bytes(&self) -> &[u8] {
        &self.0
    }

    fn digits(&self) -> Vec<u8> {
        let mut bits = [0; 20];
        bits[..16].copy_from_slice(&self.0);
        let check = Sha256::new()
            .chain_update(b"replicator secret 1")
            .chain_update(self.0);
        bits[16..].copy_from_slice(&check.finalize()[..4]);
        let digit = |index| {
            let (byte, shift) = bit_position(index);
            let both = u16::from(bits[byte]) << 8 | u16::from(bits[byte + 1]);
            let [digit, _] = (both >> shift).to_le_bytes();
            digit & 31
        };
        (0..CHARACTERS).map(digit).collect()
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

/// Locates the five bits of a digit. Returns the byte in which they start, and their shift within
/// the big-endian `u16` at that byte.
fn bit_position(index: usize) -> (usize, usize) {
    let bit = index * 5;
    (bit / 8, 11 - bit % 8)
}

/// Whether a character is ignored in a secret. This includes the dashes, quotes and invisible
/// characters that word processors insert.
fn is_separator(c: char) -> bool {
    let invisible = matches!(
        c,
        '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}'
    );
    let dash = matches!(c, '-' | '_' | '\u{2010}'..='\u{2015}' | '\u{2212}');
    let quote = matches!(c, '"' | '\'' | '`' | '\u{2018}'..='\u{201f}');
    c.is_whitespace() || invisible || dash || quote
}

#[cfg(test)]
mod tests {
    use super::*;

    fn known() -> Secret {
        Secret(std::array::from_fn(|n| u8::try_from(n * 17).unwrap()))
    }

    #[test]
    fn the_text_form_is_stable() {
        assert_eq!(known().text(), "008J4-CT4AN-K7F24-SNAXW-SQFEZ-XK1VJ");
    }

    #[test]
    fn parsing_ignores_case_separators_and_encoding() {
        let text = known().text();
        for typed in [
            text.clone(),
            text.to_lowercase(),
            text.replace('-', ""),
            text.replace('-', " "),
            text.replace('-', "\u{2013}"),
            text.replace('0', "o").replace('1', "l"),
            format!("  \u{201c}{text}\u{201d}\r\n"),
        ] {
            assert_eq!(Secret::parse(&typed), Ok(known()), "{typed}");
        }
        let other = Secret([7; 16]);
        let file = format!(
            "\u{feff}# of pbx\r\n\r\n\"{text}\" # new\r\n'{}'\r\n{text}\r\n",
            other.text()
        );
        let both = Ok(vec![known(), other]);
        assert_eq!(Secret::parse_file(file.as_bytes()), both);
        let utf16: Vec<u8> = file.encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(Secret::parse_file(&utf16), both);
    }

    #[test]
    fn each_single_mistake_and_each_swap_is_named() {
        let text: Vec<char> = known().text().replace('-', "").chars().collect();
        for at in 0..CHARACTERS {
            for letter in ALPHABET
                .iter()
                .map(|a| char::from(*a))
                .filter(|c| *c != text[at])
            {
                let mut wrong = text.clone();
                wrong[at] = letter;
                let wrong: String = wrong.into_iter().collect();
                assert_eq!(Secret::parse(&wrong), Err(SecretError::Mistake), "{wrong}");
            }
            let mut wrong = text.clone();
            wrong.swap(at, (at + 1) % CHARACTERS);
            if wrong != text {
                let wrong: String = wrong.into_iter().collect();
                assert_eq!(Secret::parse(&wrong), Err(SecretError::Mistake), "{wrong}");
            }
        }
        let whole = known().text();
        assert_eq!(Secret::parse(&whole[..29]), Err(SecretError::Length(25)));
        assert_eq!(
            Secret::parse("pbx.secret"),
            Err(SecretError::Character('.'))
        );
        assert_eq!(Secret::parse_file(b"# none\n"), Err(SecretError::Empty));
        let second = format!("{whole}\n{}\n", &whole[6..]);
        let error = Secret::parse_file(second.as_bytes()).unwrap_err();
        assert!(
            error.to_string().starts_with("line 2: it has 25 letters"),
            "{error}"
        );
    }

    #[test]
    fn debug_output_hides_the_secret() {
        assert_eq!(format!("{:?}", known()), "Secret");
    }
}
