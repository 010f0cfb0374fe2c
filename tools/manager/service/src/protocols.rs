//! The servers' own protocols and file formats, with one module for each. An enum in a server's
//! profile chooses the module.

pub mod asterisk;
pub mod freeswitch;
mod mysql;
pub(crate) mod postgresql;

use std::io::{self, ErrorKind, Read, Write};
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use repl_cluster::manager::host::settings;
use servers::{Phone, PhoneProtocol, Question};

use crate::offer::Answers;

const FILE_BYTES_MAX: u64 = 32 << 20;

/// Whether an error shows that a path is missing, or has another type.
pub(crate) fn is_absent(kind: ErrorKind) -> bool {
    matches!(
        kind,
        ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::Other
    )
}

/// Returns the text of a server's settings. It is empty if the file is absent.
pub fn file_text(file: impl AsRef<Path>) -> Result<String, String> {
    let file = file.as_ref();
    match settings::read(file, FILE_BYTES_MAX) {
        Err(error) if is_absent(error.kind()) => Ok(String::new()),
        text => text.map_err(|error| format!("cannot read {}: {error}", file.display())),
    }
}

/// Returns the value of `probe` that suits the server's settings.
pub fn default_probe(phone: &Phone, ip: IpAddr) -> String {
    let sip = |port| format!("sip:{}", SocketAddr::new(ip, port));
    let found = match phone.protocol {
        PhoneProtocol::Asterisk => phone
            .pjsip_directory
            .and_then(|dir| asterisk::transports::probe(dir.as_ref(), ip)),
        PhoneProtocol::Freeswitch => freeswitch::loaded::Loaded::read().sip_port(ip).map(sip),
    };
    found.unwrap_or_else(|| sip(phone.sip_port))
}

/// A lasting connection to a phone server, which is opened when it is first needed.
pub trait CallConsole {
    /// Returns the server's answer about its calls, or `None` if [`Phone::count_command`] has to ask.
    /// `may_permit_stop` is true for a count on which a stop of the service depends.
    fn show_calls(&mut self, may_permit_stop: bool) -> Option<String>;

    /// Returns the number of calls in either output, including those that still ring.
    fn count_in(&self, output: &str) -> Option<u32>;
}

pub fn call_console(phone: &Phone) -> Box<dyn CallConsole> {
    match phone.protocol {
        PhoneProtocol::Asterisk => Box::<asterisk::console::Console>::default(),
        PhoneProtocol::Freeswitch => Box::<freeswitch::console::Console>::default(),
    }
}

/// A lasting connection on which a phone server lists its trunks, modules and ports.
pub trait OfferConsole {
    /// Fails unless the server has finished its start, and has answered every question.
    fn add_offer(&mut self, answers: &mut Answers) -> Result<(), String>;
}

/// Returns the phone servers among `units`, each once.
fn phones(units: &[String]) -> impl Iterator<Item = &'static Phone> {
    let mut phones = Vec::from_iter(servers::among(units).filter_map(|own| own.phone.as_ref()));
    phones.dedup();
    phones.into_iter()
}

/// Returns a console for each phone server among `units`.
pub fn offer_consoles(units: &[String]) -> Vec<Box<dyn OfferConsole>> {
    let console = |phone: &Phone| -> Box<dyn OfferConsole> {
        match phone.protocol {
            PhoneProtocol::Asterisk => Box::new(asterisk::offer::Asker {
                console: asterisk::console::Console::default(),
                settings_dir: phone.pjsip_directory,
            }),
            PhoneProtocol::Freeswitch => Box::<freeswitch::console::Console>::default(),
        }
    };
    phones(units).map(console).collect()
}

/// Returns the number at the start of the last line that has one and contains `noun`.
fn total(output: &str, noun: &str) -> Option<u32> {
    let mut lines = output.lines().rev().filter(|line| line.contains(noun));
    lines.find_map(|line| line.split_whitespace().next()?.parse().ok())
}

/// When a database may get another connection.
#[derive(Debug, PartialEq, Eq)]
pub enum Next {
    Later,
    /// The server has refused the login, and would log each further attempt.
    Never,
}

/// Asks a database on a new connection. If that can stay open, asks again while `pause` returns true.
pub fn ask_database(
    question: Question,
    line: &mut (impl Read + Write),
    pause: impl FnMut() -> bool,
) -> io::Result<Next> {
    match question {
        Question::MysqlPing => mysql::ping(line, pause),
        Question::Bytes(request) => {
            line.write_all(request)?;
            line.read_exact(&mut [0]).map(|()| Next::Later)
        }
    }
}
