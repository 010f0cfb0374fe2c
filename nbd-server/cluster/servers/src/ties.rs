//! The things that a server keeps on its host, and that must not simply follow it.

/// A server's ties to the host on which it runs.
#[derive(Debug)]
pub struct Ties {
    /// Directories with copies of replicated data that never expire. Each start empties them.
    pub caches: &'static [&'static str],
    /// The places of licences that are valid on one machine only.
    pub licences: &'static [Licences],
    /// A firewall that starts with the server, and whose settings move with it.
    pub firewall: Option<Firewall>,
}

impl Ties {
    pub(crate) const NONE: Self = Self {
        caches: &[],
        licences: &[],
        firewall: None,
    };
}

/// A directory of licences.
#[derive(Debug)]
pub struct Licences {
    /// The directory that the server reads.
    pub directory: &'static str,
    /// The directory that stays on each host. If the two differ, the first must be a link to this one.
    pub local: &'static str,
}

impl Licences {
    pub(crate) const fn at(directory: &'static str) -> Self {
        Self {
            directory,
            local: directory,
        }
    }
}

/// A firewall that is made of iptables rules.
#[derive(Debug)]
pub struct Firewall {
    /// The file that exists while the firewall is turned on.
    pub flag_file: &'static str,
    /// The chain that accepts all packets of a trusted source.
    pub trusted_chain: &'static str,
    /// The command that trusts the addresses after it.
    pub trust_command: &'static str,
    /// The command that starts the firewall.
    pub start_command: &'static str,
}
