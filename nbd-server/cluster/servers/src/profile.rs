//! The fields of a profile.

use std::time::Duration;

use crate::{Account, Durability, Places, Program, Ties, UnitName};

type Names = &'static [&'static str];

/// The facts about one server, as one kind of package installs it.
#[derive(Debug)]
pub struct Profile {
    /// The name in messages, and in the facts that hosts exchange.
    pub name: &'static str,
    /// The names of the main unit. A server without one only moves as a companion.
    pub units: &'static [UnitName],
    /// When `replctl protect` adds the server to a new service.
    pub joins: Joins,
    /// Whether the server stores the data of another one.
    pub is_database: bool,
    /// More units that move with the server, if they are installed.
    pub companions: Names,
    /// A product that manages the server, and has no main unit of its own.
    pub front_end: Option<FrontEnd>,
    /// Other units that would start the server. They are disabled, and do not count as servers.
    pub starters: Names,
    /// The names of processes that the unit may start through another program.
    pub processes: Names,
    /// The account that runs the server.
    pub account: Option<Account>,
    /// The directories that move to the volume, if they exist.
    pub directories: Names,
    /// The way to find further directories.
    pub places: Places,
    /// The logs that a database overwrites in place for each commit. Each entry is the start of
    /// a file's name, after its directory's name if that is fixed.
    pub(crate) commit_logs: Names,
    /// A directory that has a file with one of these names holds a database.
    pub(crate) database_marks: Names,
    /// Those marks whose database does not repair a page that a hole in its file has torn.
    pub(crate) large_page_marks: Names,
    /// The settings on which a commit's survival depends.
    pub durability: Durability,
    /// Directories whose files the server can lose.
    pub scratch: Names,
    /// Text files, and directories of them, that stay on each host and must be equal.
    pub settings: Names,
    /// Settings that `protect` offers to carry, if they exist. Each has the words for the plan.
    pub carried_settings: &'static [(&'static str, &'static str)],
    /// Directories of settings that other services use too. They are copied, and not carried.
    pub shared_settings: Names,
    /// The caches, licences and firewall on the server's host.
    pub ties: Ties,
    /// The programs whose versions are compared.
    pub programs: &'static [Program],
    /// The form in which 0.4.0 compares this server. A new profile has none.
    pub pooled: Option<Pooled>,
    /// A database's sign of life.
    pub probe: Option<Probe>,
    /// The facts of a server that carries calls.
    pub phone: Option<Phone>,
}

impl Profile {
    /// The defaults of all fields.
    pub(crate) const EMPTY: Self = Self {
        name: "",
        units: &[],
        joins: Joins::IfInstalled,
        is_database: false,
        companions: &[],
        front_end: None,
        starters: &[],
        processes: &[],
        account: None,
        directories: &[],
        places: Places::NONE,
        commit_logs: &[],
        database_marks: &[],
        large_page_marks: &[],
        durability: Durability::NONE,
        scratch: &[],
        settings: &[],
        carried_settings: &[],
        shared_settings: &[],
        ties: Ties::NONE,
        programs: &[],
        pooled: None,
        probe: None,
        phone: None,
    };

    /// Whether the full name `unit` can be this server's main unit.
    #[must_use]
    pub fn has_unit(&self, unit: &str) -> bool {
        self.units.iter().any(|name| name.matches(unit))
    }

    /// Whether `unit` begins with one of the [`Pooled::unit_prefixes`].
    #[must_use]
    pub fn has_prefix_of(&self, unit: &str) -> bool {
        let mut prefixes = self.pooled.iter().flat_map(|pooled| pooled.unit_prefixes);
        prefixes.any(|start| unit.starts_with(start))
    }

    /// Returns the account whose crontab belongs to the service.
    #[must_use]
    pub fn job_account(&self) -> Option<&'static str> {
        let account = self.account.as_ref()?;
        account.has_jobs.then_some(account.name)
    }

    /// Whether `recover_calls` works with this server.
    #[must_use]
    pub fn can_recover_calls(&self) -> bool {
        self.phone.iter().any(|phone| phone.can_recover_calls)
    }
}

/// The parts of a product that move with the server which it manages.
#[derive(Debug)]
pub struct FrontEnd {
    /// The product's settings. Without this file, the other fields do not count.
    pub config: &'static str,
    /// The units that read that file and use the database. Those in use start after the server.
    pub workers: Names,
    /// The directories in which the product stores uploads.
    pub directories: Names,
}

/// When an installed server becomes a part of a new service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Joins {
    /// Always.
    IfInstalled,
    /// While its unit is enabled or active.
    IfInUse,
    /// Only if the admin names its unit. Otherwise the plan mentions a server that is in use.
    IfNamed,
}

/// Marks a server whose versions and checksums travel in lists that all such servers share.
///
/// A host with 0.4.0 takes each further or missing entry there for a difference. So these fields, and
/// the profile's `settings` and `programs`, must not change. The facts of all other servers travel
/// under the server's name, and only hosts that have the profile compare them.
#[derive(Debug)]
pub struct Pooled {
    /// The server is compared if a unit's name begins with one of these.
    pub unit_prefixes: Names,
    /// Further settings, which calls do not need.
    pub host_settings: Names,
    /// Directories of which only the names and sizes of the files count.
    pub media: Names,
}

impl Pooled {
    pub(crate) const fn with_units(unit_prefixes: Names) -> Option<Self> {
        Some(Self {
            unit_prefixes,
            host_settings: &[],
            media: &[],
        })
    }
}

/// A question on a Unix socket that needs no password, and leaves no line in the server's log.
#[derive(Debug, PartialEq, Eq)]
pub struct Probe {
    /// The question.
    pub question: Question,
    /// The pause between two questions.
    pub period: Duration,
    /// The possible starts of the socket's file name.
    pub(crate) sockets: Names,
    /// The exceptions. A plugin's socket has another protocol, and its silence would be a false alarm.
    pub(crate) other_sockets: Names,
}

impl Probe {
    /// Whether the socket with this file name answers the question.
    #[must_use]
    pub fn is_answered_at(&self, socket: &str) -> bool {
        let has = |starts: Names| starts.iter().any(|start| socket.starts_with(start));
        has(self.sockets) && !has(self.other_sockets)
    }
}

/// The protocol of a [`Probe`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Question {
    /// These bytes on a new connection. Any answer is a sign of life.
    Bytes(&'static [u8]),
    /// A login, and then pings on that connection.
    MysqlPing,
}

/// The facts of a server that carries calls.
#[derive(Debug, PartialEq, Eq)]
pub struct Phone {
    /// The value of `calls` in `[service]`. The paths of the server's programs contain it too.
    pub key: &'static str,
    /// The module that reads the server's console and settings.
    pub protocol: PhoneProtocol,
    /// The default UDP port for SIP, to which the probe goes.
    pub sip_port: u16,
    /// The client that prints the count of calls, its option, and the console's command.
    pub count_command: [&'static str; 3],
    /// The directory with `pjsip.conf`, whose transports are checked.
    pub pjsip_directory: Option<&'static str>,
    pub(crate) can_recover_calls: bool,
}

/// Chooses the module for a phone server's console and settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PhoneProtocol {
    /// Asterisk's remote console.
    Asterisk,
    /// FreeSWITCH's event socket.
    Freeswitch,
}
