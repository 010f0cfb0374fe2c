//! The profile of a phone system that its maker's scripts run as Compose projects.

type Names = &'static [&'static str];

/// The facts that Docker does not show.
#[derive(Debug)]
pub struct Bundle {
    /// The name in messages.
    pub name: &'static str,
    /// A service has this system if one of its paths or units contains one of these.
    pub marks: Names,
    /// The start of the names of its containers.
    pub container_prefix: &'static str,
    /// The scripts that change a project. Each works in its project's directory.
    pub scripts: Names,
    /// The scripts' settings, in that directory.
    pub settings: Names,
    /// The end of the name of a Compose file whose containers only migrate the data.
    pub migration_suffix: &'static str,
    /// The sysctl keys and values that a script sets, only on its own host.
    pub sysctls: &'static [(&'static str, &'static str)],
    /// The service that a script opens in firewalld, only on its own host.
    pub firewalld_service: &'static str,
    /// The limits that the plan of `protect` names.
    pub limits: &'static str,
}
