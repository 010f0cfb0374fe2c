//! Removes secrets from texts: those that this host has, and words that have a secret's form.

use std::collections::BTreeSet;
use std::ops::Range;

use aho_corasick::{AhoCorasick, AhoCorasickKind};
use repl_base::Failure;
use repl_cluster::tls::secret::Secret;
use serde_json::Value;

use super::Files;
use super::host::VERSIONS;

pub(super) const REMOVED: &str = "[removed]";
/// A shorter text occurs in every log by chance.
const SECRET_BYTES_MIN: usize = 4;
/// A secret of this length is also found inside a longer word.
const DISTINCT_BYTES: usize = 8;
/// From these lengths on, an unknown word counts as a token: with letters and digits, and with any.
const MIXED_TOKEN_BYTES: usize = 12;
const TOKEN_BYTES: usize = 20;

/// Whether the name of a variable or an option announces a secret.
pub(super) fn is_secret_name(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let signs = [
        "pass",
        "pwd",
        "_pw",
        "secret",
        "token",
        "key",
        "auth",
        "credential",
    ];
    signs.iter().any(|sign| name.contains(sign))
}

fn words_of(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphanumeric())
        .filter(|word| !word.is_empty())
}

/// Returns the pieces that a program may print by themselves: each argument, each part of an
/// assignment or a URL, and each word.
pub(super) fn parts_of(text: &str) -> impl Iterator<Item = &str> {
    let arguments = text.split(|c: char| c.is_whitespace() || "\"'".contains(c));
    arguments.flat_map(|argument| {
        // As in `mysql -pPASSWORD`.
        let attached = argument
            .strip_prefix('-')
            .filter(|rest| !rest.starts_with('-'));
        let values = [
            attached.and_then(|rest| rest.get(1..)),
            argument.split_once('=').map(|pair| pair.1),
        ];
        let parts = argument.split(['=', ':', '@', '&', '?', ';', ',', '(', ')', '<', '>', '|']);
        let all = [argument].into_iter().chain(values.into_iter().flatten());
        all.chain(parts).chain(words_of(argument))
    })
}

/// The words that are no secret, in lower case.
#[derive(Default)]
struct Public(BTreeSet<String>);

impl Public {
    /// Whether all words of a text are public. Small numbers and years are.
    fn has(&self, text: &str) -> bool {
        words_of(text).all(|word| {
            matches!(word.parse(), Ok(0..=999_u32 | 1970..=2099) if word.len() <= 4)
                || self.0.contains(&word.to_lowercase())
        })
    }
}

/// Collects the public words first, and then the secrets.
#[derive(Default)]
pub(super) struct Words {
    public: Public,
    secrets: BTreeSet<String>,
}

impl Words {
    /// Declares the words of a text public.
    pub(super) fn allow(&mut self, text: &str) {
        self.public.0.extend(words_of(text).map(str::to_lowercase));
    }

    /// Adds a text that is a secret, even if its words are public.
    pub(super) fn forbid(&mut self, secret: &str) {
        self.secrets
            .extend((secret.len() >= SECRET_BYTES_MIN).then(|| secret.to_owned()));
    }

    /// Adds each part of a text that is not known to be public.
    pub(super) fn suspect(&mut self, text: &str) {
        for part in parts_of(text) {
            if !self.public.has(part) {
                self.forbid(part);
            }
        }
    }

    pub(super) fn into_filter(self) -> Result<Filter, Failure> {
        let secrets = AhoCorasick::builder()
            .ascii_case_insensitive(true)
            .kind(Some(AhoCorasickKind::NoncontiguousNFA))
            .build(&self.secrets)
            .map_err(|error| failed!("cannot search for this host's secrets: {error}"))?;
        let public = self.public;
        Ok(Filter { public, secrets })
    }
}

pub(super) struct Filter {
    public: Public,
    secrets: AhoCorasick,
}

/// Returns the longest runs of characters that `belongs` accepts.
fn runs(text: &str, belongs: impl Fn(char) -> bool) -> Vec<Range<usize>> {
    let mut runs: Vec<Range<usize>> = Vec::new();
    for (at, c) in text.char_indices().filter(|(_, c)| belongs(*c)) {
        match runs.last_mut() {
            Some(last) if last.end == at => last.end += c.len_utf8(),
            _ => runs.push(at..at + c.len_utf8()),
        }
    }
    runs
}

impl Filter {
    pub(super) fn files(&self, mut files: Files) -> Files {
        // A commit's hash has the form of a token.
        let of_site = files
            .iter_mut()
            .filter(|(path, _)| !path.ends_with(VERSIONS));
        of_site.for_each(|(_, content)| self.value(content));
        files
    }

    fn value(&self, value: &mut Value) {
        match value {
            Value::String(text) => *text = self.text(text),
            Value::Array(values) => values.iter_mut().for_each(|value| self.value(value)),
            Value::Object(fields) => fields.values_mut().for_each(|value| self.value(value)),
            _ => {}
        }
    }

    fn text(&self, text: &str) -> String {
        let mut found = [self.known(text), self.tokens(text), self.announced(text)].concat();
        found.sort_by_key(|range| range.start);
        let (mut clean, mut done) = (String::new(), 0);
        for range in found {
            if range.start > done || clean.is_empty() {
                clean.extend([&text[done..range.start], REMOVED]);
            }
            done = done.max(range.end);
        }
        clean + &text[done..]
    }

    /// Finds the secrets of this host.
    fn known(&self, text: &str) -> Vec<Range<usize>> {
        let is_whole = |range: &Range<usize>| {
            !text[..range.start].ends_with(char::is_alphanumeric)
                && !text[range.end..].starts_with(char::is_alphanumeric)
        };
        let all = self
            .secrets
            .find_overlapping_iter(text)
            .map(|found| found.range());
        all.filter(|range| range.len() >= DISTINCT_BYTES || is_whole(range))
            .collect()
    }

    /// Finds random texts such as keys and hashes, and any cluster's secret.
    fn tokens(&self, text: &str) -> Vec<Range<usize>> {
        let is_token = |word: &str| {
            let is_mixed = word.contains(char::is_numeric) && word.contains(char::is_alphabetic);
            let least = if is_mixed {
                MIXED_TOKEN_BYTES
            } else {
                TOKEN_BYTES
            };
            word.len() >= least && !self.public.has(word)
        };
        let mut found = runs(text, |c| c.is_ascii_alphanumeric() || "+/=$_-".contains(c));
        found.retain(|range| {
            let run = &text[range.clone()];
            let mut groups = run.split(['+', '/', '=', '$', '_']);
            words_of(run).any(is_token)
                || groups.any(|group| group.len() >= 30 && Secret::parse(group).is_ok())
        });
        found
    }

    /// Finds all of a URL but its scheme and its host, and the value after a name such as `password`.
    fn announced(&self, text: &str) -> Vec<Range<usize>> {
        let (mut found, mut previous) = (Vec::new(), "");
        for range in runs(text, |c| !c.is_whitespace()) {
            let word = &text[range.clone()];
            let is_name = previous.starts_with("--") || previous.ends_with(':');
            let is_value = is_name && is_secret_name(words_of(previous).last().unwrap_or_default())
                || ["Bearer", "Basic"].contains(&previous);
            if is_value && !self.public.has(word) {
                found.push(range.clone());
            }
            if let Some((_, rest)) = word.split_once("://") {
                let start = range.end - rest.len();
                let host = rest.rfind('@').map_or(0, |at| at + 1);
                found.extend((host > 0).then(|| start..start + host - 1));
                let path = rest[host..]
                    .find(['/', '?', '#'])
                    .map(|at| start + host + at + 1);
                found.extend(path.map(|path| path..range.end));
            }
            for (at, sign) in word.match_indices(['=', ':']) {
                let name = word[..at].rsplit(|c: char| "/&?;,=:".contains(c)).next();
                if name.is_some_and(is_secret_name)
                    && (sign == "=" || !self.public.has(&word[at..]))
                {
                    found.push(range.start + at + 1..range.end);
                    break;
                }
            }
            previous = word;
        }
        found.retain(|range| !range.is_empty());
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filter() -> Filter {
        let mut words = Words::default();
        words.allow("asterisk mysql status run usr bin removed pbx0123456789");
        words.suspect(
            "mysql -pgeheim --user=\"w\u{e4}chter\" p@ss!w0rd status # 2026, PIN 4711 swordfish",
        );
        words.forbid("run status");
        words.into_filter().unwrap()
    }

    #[test]
    fn known_secrets_and_words_of_their_form_are_removed() {
        let secret = Secret::generate().unwrap().text().to_lowercase();
        for (text, clean) in [
            ("denied: geheim, W\u{e4}chter", "denied: #, #"),
            ("geheim p@ss!w0rd 4711 47110", "# # # 47110"),
            ("xSWORDFISHx; run status", "x#x; #"),
            ("at https://u:p/w@host/a?b c", "at https://#@host/# c"),
            ("PGPASSWORD=status --token abc", "PGPASSWORD=# --token #"),
            (
                "{\"api_key\":\"abc\"} Authorization: Bearer abc",
                "{\"api_key\":# Authorization: # #",
            ),
            ("'ab+AKIA12345678XYZ/cd' abcdefghijklmnopqrst", "'#' #"),
            (&format!("was {secret}."), "was #."),
        ] {
            let filtered = filter().text(text);
            assert_eq!(filtered.replace(REMOVED, "#"), clean);
            assert_eq!(
                filter().text(&filtered),
                filtered,
                "a second host changes nothing"
            );
        }
    }

    #[test]
    fn an_ordinary_line_stays() {
        for text in [
            "2026-01-31T12:00:00.123Z mysql status on pbx0123456789, 10.0.0.1:7789, nvme0n1p1",
            "/etc/replicator/pbx.secret:3: no secret: run replctl certs; 1099511627776 bytes",
            "",
        ] {
            assert_eq!(filter().text(text), text);
        }
    }

    #[test]
    fn json_stays_valid() {
        let files =
            |text: &str| Files::from([("a".into(), serde_json::json!([{"b": text, "c": 4711}]))]);
        assert_eq!(
            filter().files(files("\"\ngeheim\"")),
            files("\"\n[removed]\"")
        );
    }
}
