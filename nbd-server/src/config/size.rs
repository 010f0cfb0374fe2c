//! Sizes as people write them: `4096`, `"16MiB"`, `"1T"`; and as they read them.

const UNITS: [(&str, u32); 4] = [("KiB", 10), ("MiB", 20), ("GiB", 30), ("TiB", 40)];

/// Why a text is no size.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum SizeError {
    /// Neither bytes nor a unit.
    #[error("{0:?} is not a size; use a number with KiB, MiB, GiB or TiB, for example \"8GiB\"")]
    Unknown(String),
    /// A unit that is decimal for some and binary for others.
    #[error(
        "{found:?} is ambiguous (powers of 1000 or of 1024); use {instead:?} for powers of 1024"
    )]
    DecimalUnit {
        /// The text.
        found: String,
        /// The same with a unit that is known.
        instead: String,
    },
    /// More than 64 bits.
    #[error("{0:?} is too large; use less than 16384 TiB")]
    TooLarge(String),
    /// Less than nothing.
    #[error("{0} is negative; use a number of bytes, or a size such as \"8GiB\"")]
    Negative(i128),
}

/// The bytes of a size such as `8GiB`, `8G`, `1.5 TiB` or `4096`. Units are binary: K, M, G and T are the same as KiB, MiB, GiB and TiB.
///
/// # Errors
/// [`SizeError::DecimalUnit`] for GB and the like, which other programs take for one or the other.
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
    // A fraction of a byte is none, and nobody needs more places than 9.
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

/// A size in the largest unit that leaves a whole number, as a config takes it: for what is to be typed. [`text`] is for people.
pub fn format(bytes: u64) -> String {
    for (name, shift) in UNITS.iter().rev() {
        let unit = 1u64 << shift;
        if bytes >= unit && bytes.is_multiple_of(unit) {
            return format!("{}{name}", bytes >> shift);
        }
    }
    bytes.to_string()
}

/// A size as people read it: `256 MiB`, rounded to one decimal at most.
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

/// Two sizes that differ, so that it is seen: in bytes where [`text`] has one word for both.
pub fn texts(one: u64, other: u64) -> (String, String) {
    match (text(one), text(other)) {
        (a, b) if a == b => (format!("{one} bytes"), format!("{other} bytes")),
        texts => texts,
    }
}
