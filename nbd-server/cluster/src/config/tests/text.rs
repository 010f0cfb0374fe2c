//! Tests of file encodings, and of characters that come from copy and paste.

use std::path::Path;
use std::time::{Duration, Instant};

use super::{Config, SMALL, parse};

/// Writes the bytes to a file and loads it with `Config::load`.
fn load(bytes: &[u8]) -> Result<Config, String> {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("pbx.toml");
    std::fs::write(&file, bytes).unwrap();
    let config = Config::load(&file).map_err(|error| {
        let place = format!("{}/", dir.path().display());
        error.to_string().replace(&place, "")
    })?;
    Ok(Config {
        file: "pbx.toml".into(),
        ..config
    })
}

#[test]
fn a_config_is_the_same_however_an_editor_saved_it() {
    let text = SMALL.replace("\"r\"", "\"r\" # \u{e4} \u{201c}x\u{201d}\u{a0}");
    let clean = parse(SMALL).unwrap();
    let units = |of: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(of).collect::<Vec<u8>>();
    let (little, big) = (units(u16::to_le_bytes), units(u16::to_be_bytes));
    let latin: Vec<u8> = SMALL
        .replace("\"r\"", "\"r\" # ?")
        .bytes()
        .map(|b| if b == b'?' { 0xe4 } else { b })
        .collect();
    for (how, bytes) in [
        ("plain", text.clone().into_bytes()),
        ("mark", [b"\xef\xbb\xbf", text.as_bytes()].concat()),
        ("CRLF", text.replace('\n', "\r\n").into_bytes()),
        ("UTF-16LE", [b"\xff\xfe", &little[..]].concat()),
        ("UTF-16BE", [b"\xfe\xff", &big[..]].concat()),
        ("Latin-1 in a comment", latin),
    ] {
        assert_eq!(load(&bytes), Ok(clean.clone()), "{how}");
    }
    for (bytes, cause) in [
        (b"\x7fELF\x02\x01\x01\0\0\0".to_vec(), "is not text"),
        (little, "UTF-16 without a byte order mark"),
        (big, "UTF-16 without a byte order mark"),
        (text.replace('\n', "\r").into_bytes(), "CR alone"),
    ] {
        let refused = load(&bytes).unwrap_err();
        assert!(refused.contains(cause), "{refused}");
    }
    let latin = SMALL.replace("/d/%n", "/d/?").into_bytes();
    let latin: Vec<u8> = latin
        .into_iter()
        .map(|b| if b == b'?' { 0xe4 } else { b })
        .collect();
    let refused = load(&latin).unwrap_err();
    assert!(
        refused.starts_with("pbx.toml:5: ") && refused.contains("save the file as UTF-8"),
        "{refused}"
    );
}

/// The user passes a text file that is not a config and has the maximum size.
#[test]
fn a_file_full_of_foreign_characters_is_refused_without_delay() {
    let began = Instant::now();
    for character in ["\u{a0}", "\u{a0}\n", "\u{e4}"] {
        let text = character.repeat((1 << 20) / character.len());
        let refused = load(text.as_bytes()).unwrap_err();
        assert!(refused.starts_with("pbx.toml:1: ") && refused.len() < 1000);
    }
    assert!(began.elapsed() < Duration::from_secs(20));
}

#[test]
fn pasted_lookalike_characters_are_named() {
    for (from, to, wanted) in [
        (
            "\"db\"",
            "\u{201c}db\u{201d}",
            "pbx.toml:13: has the curly quote \u{201c} (U+201C): replace it with \"",
        ),
        (
            "\"db\"",
            "\"db\u{201d}",
            "pbx.toml:13: has the curly quote \u{201d} (U+201D): replace it with \"",
        ),
        (
            "\"db\"",
            "\u{2018}db\u{2019}",
            "pbx.toml:13: has the curly quote \u{2018} (U+2018): replace it with '",
        ),
        (
            "size = \"64",
            "size =\u{a0}\"64",
            "pbx.toml:14: has a no-break space (U+00A0)",
        ),
        (
            "resource ",
            "resource\u{200b} ",
            "pbx.toml:1: has an invisible character (U+200B): remove it",
        ),
        // TOML accepts this character, so it would end up in the directory's name.
        (
            "/d/%n",
            "/d/%n\u{200b}",
            "pbx.toml:5: has an invisible character (U+200B): remove it; another line has such",
        ),
        (
            "/d/%n",
            "/d/\u{a0}%n",
            "pbx.toml:5: has a no-break space (U+00A0): replace it with a plain space",
        ),
        (
            "\"a\"",
            "\"pbx\u{2013}a\"",
            "the line has the dash \u{2013} (U+2013): replace it with -",
        ),
        (
            "\"a\"",
            "\"\u{430}\"",
            "the line has the character \u{430} (U+0430)",
        ),
        (
            "127.0.0.1:7001",
            "127.0.0.1\u{ff1a}7001",
            "the line has the wide character \u{ff1a} (U+FF1A): replace it with :",
        ),
        (
            "resource",
            "```toml\nresource",
            "pbx.toml:1: begins with ```, a Markdown code fence",
        ),
        (
            "size = \"16MiB\"\n",
            "size = \"16MiB\"\n```\n",
            "pbx.toml:17: begins with ```",
        ),
    ] {
        assert!(SMALL.contains(from), "{from}");
        let count = if to.ends_with("%n\u{200b}") { 2 } else { 1 };
        let refused = parse(&SMALL.replacen(from, to, count)).unwrap_err();
        assert!(refused.contains(wanted), "{refused:?} has no {wanted:?}");
    }
    // An escaped invisible character and a visible non-ASCII character are both accepted.
    let config = parse(&SMALL.replace("/d/%n", "/d/\\u00A0\u{e4}")).unwrap();
    assert_eq!(config.nodes[0].data_dir, Path::new("/d/\u{a0}\u{e4}"));
}
