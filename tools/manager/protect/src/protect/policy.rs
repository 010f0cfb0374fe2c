//! The patient settings that `protect` adds to `[policy]`, and removes again with the section.
//!
//! TOML has several ways to write a table. An edit tries each of them, and takes the first result
//! that parses to the intended config. All other text stays as it is.

use repl_base::Failure;
use repl_service::hosts::Host;
use repl_service::required_settings::{CONTINUE_ALONE, LEASE_MS, has_last_host};
use toml::{Table, Value};

use super::job::Job;

const TABLE: &str = "policy";

/// Chooses the settings of a run: those of `model`, or else the patient ones.
pub(super) fn choose(job: &mut Job<'_>, model: Option<&Host<'_>>) -> Result<(), Failure> {
    let lease_ms = model.map_or(LEASE_MS, |host| host.lease_ms);
    let mut settings = Table::from_iter([("lease_ms".to_owned(), lease_ms.into())]);
    if model.map_or_else(|| has_last_host(job.config), |host| host.continues_alone) {
        settings.insert(CONTINUE_ALONE.to_owned(), true.into());
    }
    job.use_settings(settings)
}

/// Parses a config into `[policy]` and all other keys.
fn split(text: &str) -> Option<(Table, Table)> {
    let mut rest: Table = text.parse().ok()?;
    match rest.remove(TABLE) {
        None => Some((Table::new(), rest)),
        Some(Value::Table(policy)) => Some((policy, rest)),
        Some(_) => None,
    }
}

/// Returns the value of a key of `[policy]`, if the config sets it.
pub(super) fn value(text: &str, key: &str) -> Option<Value> {
    split(text)?.0.remove(key)
}

/// The ways to write one setting.
struct Forms {
    with_header: String,
    lines: [String; 2],
    inline: [String; 2],
}

impl Forms {
    fn of(text: &str, key: &str, value: &Value) -> Self {
        let end = if text.contains("\r\n") { "\r\n" } else { "\n" };
        let pair = format!("{key} = {value}");
        Self {
            with_header: format!("{end}[{TABLE}]{end}{pair}{end}"),
            lines: [format!("{TABLE}.{pair}{end}"), format!("{pair}{end}")],
            inline: [format!(" {pair}"), format!(" {pair},")],
        }
    }
}

/// Adds the settings whose keys the config lacks.
pub(super) fn add(text: &str, settings: &Table) -> Result<String, Failure> {
    let mut last_first = settings.iter().rev();
    last_first.try_fold(text.to_owned(), |text, (key, value)| {
        add_one(&text, key, value).ok_or_else(|| {
            failed!("cannot edit [policy] in the config: add {key} = {value} there yourself")
        })
    })
}

fn add_one(text: &str, key: &str, value: &Value) -> Option<String> {
    let mut wanted = split(text)?;
    if wanted.0.insert(key.to_owned(), value.clone()).is_some() {
        return Some(text.to_owned());
    }
    let (forms, mut text) = (Forms::of(text, key, value), text.to_owned());
    if !text.ends_with('\n') {
        text.push('\n');
    }
    let mut places = vec![(text.len(), &forms.with_header)];
    for (mark, forms) in [('\n', &forms.lines), ('{', &forms.inline)] {
        for (at, _) in text.match_indices(mark) {
            places.extend(forms.iter().map(|form| (at + 1, form)));
        }
    }
    places
        .into_iter()
        .map(|(at, form)| format!("{}{form}{}", &text[..at], &text[at..]))
        .find(|edited| split(edited).as_ref() == Some(&wanted))
}

/// Removes the settings that are still written as [`add`] wrote them.
pub(super) fn remove(text: &str, settings: &Table) -> String {
    settings.iter().fold(text.to_owned(), |text, (key, value)| {
        remove_one(&text, key, value).unwrap_or(text)
    })
}

fn remove_one(text: &str, key: &str, value: &Value) -> Option<String> {
    let (mut wanted, forms) = (split(text)?, Forms::of(text, key, value));
    wanted.0.remove(key).filter(|found| found == value)?;
    std::iter::once(&forms.with_header)
        .chain(&forms.lines)
        .chain(&forms.inline)
        .flat_map(|form| text.match_indices(form.as_str()))
        .map(|(at, form)| format!("{}{}", &text[..at], &text[at + form.len()..]))
        .find(|edited| split(edited).as_ref() == Some(&wanted))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn two() -> Table {
        "lease_ms = 4500\nother = true".parse().unwrap()
    }

    #[test]
    fn settings_enter_and_leave_every_form_of_the_table() {
        for text in [
            "a = 1\n[[node]]\nb = { c = 1 }\n",
            "a = 1\r\n",
            "# [policy]\n# lease_ms = 4500\n[ policy ] # ours\nack = 1\n[tls]\n",
            "b = { c = 1 }\npolicy = { ack = 1 }\n",
            "policy = {}\n",
            "policy.ack = 1\n[tls]\n",
        ] {
            let added = add(text, &two()).unwrap();
            assert_eq!(value(&added, "lease_ms"), Some(4500.into()), "{added}");
            assert_eq!(value(&added, "other"), Some(true.into()), "{added}");
            assert_eq!(add(&added, &two()).unwrap(), added);
            assert_eq!(remove(&added, &two()), text);
        }
        assert_eq!(
            add("[policy]", &two()).unwrap(),
            "[policy]\nlease_ms = 4500\nother = true\n"
        );
    }

    #[test]
    fn the_values_of_the_operator_stay() {
        let text = "[policy]\nlease_ms = 45000\nother = false\n";
        assert_eq!(add(text, &two()).unwrap(), text);
        assert_eq!(remove(text, &two()), text);
        let extended = add("a = 1\n", &two()).unwrap() + "ack = 1\n";
        assert_eq!(remove(&extended, &two()), "a = 1\n\n[policy]\nack = 1\n");
    }
}
