//! Parses sizes such as `4096`, `"16MiB"` and `"1T"`, and formats sizes for display.

const UNITS: [(&str, u32); 4] = [("KiB", 10), ("MiB", 20), ("GiB", 30), ("TiB", 40)];

/// An error in parsing a size.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum SizeError {
    /// The text is not a number with an optional known unit.
    #[error("{0:?} is not a size; use a number with KiB, MiB, GiB or TiB, for example \"8GiB\"")]
    Unknown(String),
    /// The unit is ambiguous, such as `GB`: some programs read it as decimal, others as binary.
    #[error(
        "{found:?} is ambiguous (powers of 1000 or of 1024); use {instead:?} for powers of 1024"
    )]
    DecimalUnit {
        /// The text that was given.
        found: String,
        /// The same number with the binary unit.
        instead: String,
    },
    /// The size does not fit in 64 bits.
    #[error("{0:?} is too large; use less than 16384 TiB")]
    TooLarge(String),
    /// The size is negative.
    #[error("{0} is negative; use a number of bytes, or a size such as \"8GiB\"")]
    Negative(i128),
}

/// Parses a size such as `8GiB`, `8G`, `1.5 TiB` or `4096` into bytes. Units are binary: K, M, G
/// and T mean KiB, MiB, GiB and TiB.
///
/// # Errors
/// Returns [`SizeError::DecimalUnit`] for ambiguous units such as GB.
pub fn parse(text: &str) -> Result<u64, SizeError> {
    let unknown = || SizeError::Unknown(text.to_owned());
    let trimmed = text.trim();
    let digits = trimmed
        .bytes()
        .take_while(|b| b.is_ascii_digit() || *b == b'.')
        .count();
    let (number, unit) = trimmed.split_at(digits);
    let unit = unit.trim_start().to_ascii_lowercase();
    let shift = match unit.strip_suffix("ib").unwrap_or(&unit) {
        "" if unit.is_empty() => 0,
        "b" => 0,
        "k" => 10,
        "m" => 20,
        "g" => 30,
        "t" => 40,
        other => {
            let known = UNITS.iter().find(|(name, _)| {
                let decimal = [&name[..1], "b"].concat();
                decimal.eq_ignore_ascii_case(other)
            });
            return Err(match known {
                Some((name, _)) if !number.is_empty() => SizeError::DecimalUnit {
                    found: text.to_owned(),
                    instead: format!("{number}{name}"),
                },
                _ => unknown(),
            });
        }
    };
    let (whole, fraction) = match number.split_once('.') {
        Some((_, "")) => return Err(unknown()),
        Some(parts) => parts,
        None => (number, "0"),
    };
    if whole.is_empty() {
        return Err(unknown());
    }
    let too_large = || SizeError::TooLarge(text.to_owned());
    let whole: u64 = whole.parse().map_err(|_| too_large())?;
    // The result must be a whole number of bytes, with at most 9 decimal places in the text.
    let places = u32::try_from(fraction.len()).unwrap_or(u32::MAX);
    let parts: u64 = fraction.parse().map_err(|_| unknown())?;
    let parts = u128::from(parts) << shift;
    let of = 10u128.pow(places.min(9));
    if places > 9 || parts % of != 0 {
        return Err(unknown());
    }
    let whole = whole.checked_mul(1 << shift).ok_or_else(too_large)?;
    let parts = u64::try_from(parts / of).map_err(|_| too_large())?;
    whole.checked_add(parts).ok_or_else(too_large)
}

/// Formats a size exactly, in the largest unit that divides it, so that a config or a command
/// accepts it. Use [`text`] for display.
pub fn format(bytes: u64) -> String {
    for (name, shift) in UNITS.iter().rev() {
        let unit = 1u64 << shift;
        if bytes >= unit && bytes.is_multiple_of(unit) {
            return format!("{}{name}", bytes >> shift);
        }
    }
    bytes.to_string()
}

/// Formats a size for display, such as `256 MiB`, rounded to at most one decimal.
pub fn text(bytes: u64) -> String {
    let tenths = |shift: u32| (u128::from(bytes) * 10 + ((1 << shift) >> 1)) >> shift;
    let (mut name, mut shift) = ("B", 0);
    for next in UNITS.into_iter().chain([("PiB", 50)]) {
        if tenths(shift) < 10_240 {
            break;
        }
        (name, shift) = next;
    }
    match (tenths(shift) / 10, tenths(shift) % 10) {
        (whole, 0) => format!("{whole} {name}"),
        (whole, tenth) => format!("{whole}.{tenth} {name}"),
    }
}

/// Formats two different sizes for display. Uses bytes if [`text`] would round both to the same
/// string.
pub fn texts(one: u64, other: u64) -> (String, String) {
    match (text(one), text(other)) {
        (a, b) if a == b => (format!("{one} bytes"), format!("{other} bytes")),
        texts => texts,
    }
}
