//! Asks Asterisk for its modules, trunks, phones and ports.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use super::console::Console;
use super::{side_settings, transports};
use crate::offer::{Answers, Item, State};
use crate::protocols::{OfferConsole, file_text};

/// The default interval at which `chan_sip` and IAX test a peer.
const PEER_PERIOD: Duration = Duration::from_secs(60);

type Ask<'a> = &'a mut dyn FnMut(&str) -> Option<String>;

pub(crate) struct Asker {
    pub(crate) console: Console,
    pub(crate) settings_dir: Option<&'static str>,
}

impl OfferConsole for Asker {
    fn add_offer(&mut self, answers: &mut Answers) -> Result<(), String> {
        if let Some(dir) = self.settings_dir.map(Path::new) {
            transports::add_configured(dir, answers)?;
            module_settings(&file_text(dir.join("modules.conf"))?, answers);
        }
        ask_all(&mut |command| self.console.ask(command), answers)
            .ok_or_else(|| "Asterisk does not answer on its console".to_owned())?;
        if let Some(dir) = self.settings_dir {
            side_settings::add(Path::new(dir), answers)?;
        }
        Ok(())
    }
}

fn module_settings(text: &str, answers: &mut Answers) {
    let lines = text
        .lines()
        .filter_map(|line| line.split(';').next()?.split_once('='));
    for (key, value) in lines {
        let name = value.trim_start_matches('>').trim().trim_end_matches(".so");
        let module = Item::Module(format!("{name}.so"));
        match key.trim() {
            "noload" => answers.note(module, State::Disabled),
            "load" | "preload" | "require" => _ = answers.configured.insert(module),
            _ => {}
        }
    }
}

fn rows(text: &str) -> impl Iterator<Item = Vec<&str>> {
    text.lines().map(|line| line.split_whitespace().collect())
}

/// Returns the value in the line `KEY : VALUE`.
fn value<T: std::str::FromStr>(text: &str, key: &str) -> Option<T> {
    let mut pairs = text.lines().filter_map(|line| line.split_once(':'));
    pairs
        .find(|(own, _)| own.trim() == key)?
        .1
        .trim()
        .parse()
        .ok()
}

/// Whether a channel driver such as `iax2` is loaded.
pub(super) fn has_driver(states: &BTreeMap<Item, State>, driver: &str) -> bool {
    states.get(&Item::Module(format!("chan_{driver}.so"))) == Some(&State::Works)
}

fn works_if(works: bool) -> State {
    if works { State::Works } else { State::Fails }
}

/// A command of a module that is not loaded gets an answer without rows.
fn ask_all(ask: Ask<'_>, answers: &mut Answers) -> Option<()> {
    ask("core waitfullybooted")?;
    for row in rows(&ask("module show").filter(|shown| shown.contains(" modules loaded"))?) {
        if let [name, .., before, "Running", _] = row[..]
            && before != "Not"
        {
            answers.note(Item::Module(name.into()), State::Works);
        }
    }
    addresses_of_record(ask, answers)?;
    for row in rows(&ask("pjsip show registrations")?) {
        if let Some((name, _)) = row.first().and_then(|word| word.split_once('/'))
            && !name.starts_with('<')
        {
            answers.note(
                Item::Registration(name.into()),
                works_if(row.contains(&"Registered")),
            );
        }
    }
    for driver in ["sip", "iax2"] {
        if has_driver(&answers.states, driver) {
            older_driver(ask, driver, answers)?;
        }
    }
    let audio = ask("rtp show settings")?;
    let ends = value(&audio, "Port start").zip(value(&audio, "Port end"));
    answers.audio_ports = ends.map(|(first, last)| first..=last);
    for row in rows(&ask("http show status")?) {
        if let ["HTTPS", .., bind] = row[..]
            && let Ok(bind) = bind.parse::<SocketAddr>()
        {
            answers.seen_tls_ports.insert(bind.port());
        }
    }
    Some(())
}

/// Reads PJSIP's trunks and phones. A trunk has a fixed contact, and a phone registers its own.
fn addresses_of_record(ask: Ask<'_>, answers: &mut Answers) -> Option<()> {
    let (shown, mut trunk) = (ask("pjsip show aors")?, None);
    for row in rows(&shown) {
        match (&row[..], trunk) {
            (&["Aor:", name, contacts_max], _) if !name.starts_with('<') => {
                let is_fixed = answers.configured.contains(&Item::Trunk(name.into()));
                trunk = (is_fixed || contacts_max == "0").then_some(name);
                if trunk.is_none() {
                    answers.note(Item::Phones, State::Works);
                }
            }
            (["Aor:", ..], _) => trunk = None,
            (&["Contact:", .., status, _], Some(name)) => {
                let state = match status {
                    "Avail" => State::Works,
                    "Unavail" => State::Fails,
                    _ => match value::<u32>(
                        &ask(&format!("pjsip show aor {name}"))?,
                        "qualify_frequency",
                    ) {
                        // Only the existence of such a trunk is known.
                        None | Some(0) => State::Works,
                        Some(seconds) => State::Due(Duration::from_secs(seconds.into())),
                    },
                };
                answers.note(Item::Trunk(name.into()), state);
            }
            _ => {}
        }
    }
    Some(())
}

/// Reads the peers and registrations of `chan_sip` or IAX.
fn older_driver(ask: Ask<'_>, driver: &str, answers: &mut Answers) -> Option<()> {
    for row in rows(&ask(&format!("{driver} show peers"))?) {
        let state = row.iter().find_map(|word| match *word {
            "OK" | "LAGGED" => Some(State::Works),
            "UNREACHABLE" => Some(State::Fails),
            "UNKNOWN" => Some(State::Due(PEER_PERIOD)),
            _ => None,
        });
        let peer = || format!("{driver}/{}", row[0]);
        match (&row[..], state) {
            ([_, _, "D" | "(D)", ..], _) => answers.note(Item::Phones, State::Works),
            // A change of `qualify` turns one kind of item into the other.
            (_, Some(state)) => {
                answers.note(Item::Trunk(peer()), state);
                answers.note(Item::UntestedTrunk(peer()), State::Disabled);
            }
            ([_, host, rest @ ..], None) if rest.contains(&"Unmonitored") => {
                let has_address = !matches!(*host, "(Unspecified)" | "(null)");
                answers.note(Item::UntestedTrunk(peer()), works_if(has_address));
                answers.note(Item::Trunk(peer()), State::Disabled);
            }
            _ => {}
        }
    }
    // IAX shows the carrier's resolved address, which can differ after a start. The user's name is
    // cut, and the order is not fixed, so rows with the same name can only be counted.
    let mut counts = BTreeMap::<String, (usize, usize)>::new();
    for row in rows(&ask(&format!("{driver} show registry"))?) {
        if let [_, "Y" | "N", user, ..] = row[..] {
            let (all, working) = counts.entry(format!("{driver}/{user}")).or_default();
            *all += 1;
            *working += usize::from(row.contains(&"Registered"));
        }
    }
    for (name, (all, working)) in counts {
        for count in 2..=all {
            answers.note(
                Item::Registrations(name.clone(), count),
                works_if(working >= count),
            );
        }
        answers.note(Item::Registration(name), works_if(working > 0));
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(command: &str) -> &'static str {
        match command {
            "module show" => {
                "Module Description Use Count Status Support Level\nchan_sip.so SIP 0 Running deprecated\n\
                 cdr_odbc.so ODBC CDR Backend 0 Not Running extended\n2 modules loaded"
            }
            "pjsip show aors" => {
                "Aor: <Aor...> <MaxContact>\nContact: <Aor/ContactUri...> <Hash....> <Status> <RTT(ms)..>\n\
                 Aor: two 0\nContact: two/sip:a 5f3a Avail 1.2\nContact: two/sip:b 5f3b Unavail nan\n\
                 Aor: alice 1\nContact: alice/sip:c 5f3c Avail 1.2\n\
                 Aor: fixed 1\nContact: fixed/sip:d 5f3d Unavail nan\n\
                 Aor: late 0\nContact: late/sip:e 5f3e NonQual nan\nAor: empty 0"
            }
            "pjsip show aor late" => " qualify_frequency    : 120",
            "pjsip show registrations" => {
                "<Registration/ServerURI...> <Auth...> <Status...>\nin/sip:a auth Registered (exp. 3s)\n\
                 out/sip:b n/a Unregistered"
            }
            "sip show peers" => {
                "old 192.0.2.1 No No 5060 OK (1 ms)\nbob/bob 192.0.2.7 D No No 5060 OK (1 ms)\n\
                 plain 192.0.2.1 Auto (No) No 5060 Unmonitored\n\
                 3 sip peers [Monitored: 2 online, 0 offline Unmonitored: 1 online, 0 offline]"
            }
            "sip show registry" => {
                "carrier:5060 N 4930 120 Request Sent\ncarrier:5060 N 004930123456 105 Registered\n\
                 carrier:5060 N 004930123456 120 Rejected\n3 SIP registrations."
            }
            "rtp show settings" => "  Port start:      10000\n  Port end:        20000",
            "http show status" => {
                "Server Enabled and Bound to [::]:8088\nHTTPS Server Enabled and Bound to [::]:9"
            }
            _ => "",
        }
    }

    #[test]
    fn a_registered_phone_is_no_trunk_and_a_trunk_needs_one_contact() {
        let mut answers = Answers::default();
        answers.configured.insert(Item::Trunk("fixed".into()));
        module_settings(
            "noload => chan_sip.so\nnoload = app_x ; old\n;noload => y.so",
            &mut answers,
        );
        ask_all(&mut |command| Some(shown(command).into()), &mut answers).unwrap();
        let expected = [
            (Item::Trunk("two".into()), State::Works),
            (Item::Trunk("fixed".into()), State::Fails),
            (
                Item::Trunk("late".into()),
                State::Due(Duration::from_secs(120)),
            ),
            (Item::Trunk("sip/old".into()), State::Works),
            (Item::Registration("in".into()), State::Works),
            (Item::Registration("out".into()), State::Fails),
            (Item::Registration("sip/4930".into()), State::Fails),
            (Item::UntestedTrunk("sip/old".into()), State::Disabled),
            (Item::UntestedTrunk("sip/plain".into()), State::Works),
            (Item::Trunk("sip/plain".into()), State::Disabled),
            (Item::Registration("sip/004930123456".into()), State::Works),
            (
                Item::Registrations("sip/004930123456".into(), 2),
                State::Fails,
            ),
            (Item::Phones, State::Works),
            (Item::Module("chan_sip.so".into()), State::Works),
            (Item::Module("app_x.so".into()), State::Disabled),
        ];
        assert_eq!(answers.states, expected.into());
        assert_eq!(answers.audio_sample(), Some([10000, 15000, 20000]));
        assert_eq!(answers.seen_tls_ports, [9].into());
    }

    #[test]
    fn a_refusal_is_no_empty_offer() {
        let mut refuse = |_: &str| Some("You don't have permissions".to_owned());
        assert_eq!(ask_all(&mut refuse, &mut Answers::default()), None);
    }
}
