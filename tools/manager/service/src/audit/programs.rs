//! Recognises the service's servers by the commands of its units.

use repl_base::system::systemd::Properties;

use super::processes::Process;

/// The kernel cuts a process name to this length.
const NAME_CHARS_MAX: usize = 15;
/// A unit that starts one of these says nothing about another process of that name.
const GENERAL: [&str; 20] = [
    "sh", "bash", "dash", "busybox", "env", "sleep", "flock", "su", "sudo", "runuser", "python",
    "perl", "php", "ruby", "node", "java", "rsync", "socat", "docker", "podman",
];

/// The signs by which a server of the service is known outside its unit.
#[derive(Debug, Default)]
pub(super) struct Programs {
    names: Vec<String>,
    /// The arguments of the units' commands. They tell one script of an interpreter from another.
    arguments: Vec<String>,
}

impl Programs {
    pub(super) fn parse(units: &[String], shown: &[Properties]) -> Self {
        let commands = Vec::from_iter(shown.iter().flat_map(Properties::commands));
        let names = commands
            .iter()
            .filter_map(|words| words[0].rsplit('/').next());
        let is_version = |c: char| c.is_ascii_digit() || c == '.';
        let names = names.filter(|name| !GENERAL.contains(&name.trim_end_matches(is_version)));
        let indirect = servers::related_to(units).flat_map(|profile| profile.processes);
        let all = names.chain(indirect.copied());
        Self {
            names: all
                .map(|name| name.chars().take(NAME_CHARS_MAX).collect())
                .collect(),
            arguments: commands.iter().map(|words| words[1..].join(" ")).collect(),
        }
    }

    pub(super) fn has(&self, process: &Process) -> bool {
        self.names.contains(&process.name)
            || (!process.arguments.is_empty() && self.arguments.contains(&process.arguments))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interpreter_is_a_server_only_with_the_script_of_the_unit() {
        let shown = "ExecStart={ path=x ; argv[]=/usr/bin/python3.11 /opt/pbx.py ; ignore_errors=no }\n\n\
                     ExecStart={ path=x ; argv[]=/opt/a-long-server-name ; ignore_errors=no }";
        let programs = Programs::parse(&["freepbx.service".into()], &[Properties::parse(shown)]);
        assert_eq!(programs.names, ["a-long-server-n", "asterisk"]);
        let has = |arguments: &str| {
            programs.has(&Process {
                name: "python3.11".into(),
                arguments: arguments.into(),
                ..Process::default()
            })
        };
        assert_eq!(
            ["/opt/pbx.py", "/opt/other.py", ""].map(has),
            [true, false, false]
        );
    }
}
