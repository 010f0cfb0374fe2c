//! The account that runs a server's programs. They obey settings that this account can change, so
//! root must not run them.

/// A server's account.
#[derive(Debug)]
pub struct Account {
    /// The usual name, which counts if no [`Owner`] is found.
    pub name: &'static str,
    /// Whether the account's crontab belongs to the service, even if its id is that of a person.
    pub has_jobs: bool,
    /// The rules for the programs. The first one is for the server itself.
    pub runners: &'static [Runner],
}

/// Finds the account for some programs.
#[derive(Debug)]
pub struct Runner {
    /// The programs' file names.
    pub programs: &'static [&'static str],
    /// The first of these that a host has names the account.
    pub owners: &'static [Owner],
}

/// A path whose owner is the account.
#[derive(Debug, Clone, Copy)]
pub enum Owner {
    /// A socket of the running server. Its owner can be root.
    Socket(&'static str),
    /// The only settings that a client reads. Their owner can be root.
    ClientSettings(&'static str),
    /// A file or a directory, unless root owns it.
    NotRoot(&'static str),
}
