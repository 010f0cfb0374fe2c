//! The properties of systemd's units, and the one call of `systemctl show`.

use std::io;
use std::process::{Command, Stdio};

use super::runner::Runner;

/// A property of a unit. Each variant has systemd's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Property {
    ActiveState,
    Before,
    BindsTo,
    BoundBy,
    ConsistsOf,
    ControlGroup,
    Environment,
    EnvironmentFiles,
    ExecStart,
    ExecStartPre,
    FragmentPath,
    Id,
    InvocationID,
    LoadState,
    MainPID,
    Paths,
    PropagatesStopTo,
    RequiredBy,
    Requires,
    Requisite,
    RequisiteOf,
    StateChangeTimestampMonotonic,
    SubState,
    TriggeredBy,
    Triggers,
    UnitFileState,
    WantedBy,
    Wants,
    WorkingDirectory,
}

/// The properties of one unit. One that was not asked for, or that the unit's type lacks, is empty.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Properties(Vec<(String, String)>);

impl Properties {
    /// Reads the lines that `systemctl show` prints for one unit.
    #[must_use]
    pub fn parse(block: &str) -> Self {
        let pairs = block.lines().filter_map(|line| line.split_once('='));
        Self(Vec::from_iter(
            pairs.map(|(key, value)| (key.into(), value.into())),
        ))
    }

    /// Returns each value of a property that can occur several times.
    pub fn all(&self, property: Property) -> impl Iterator<Item = &str> {
        let name = format!("{property:?}");
        let own = self.0.iter().filter(move |(key, _)| *key == name);
        own.map(|(_, value)| value.as_str())
    }

    /// Returns a property that has one value.
    #[must_use]
    pub fn text(&self, property: Property) -> &str {
        self.all(property).next().unwrap_or_default()
    }

    /// Returns a pid or a time. systemd has 0 for none.
    #[must_use]
    pub fn number<T: std::str::FromStr>(&self, property: Property) -> Option<T> {
        let text = self.all(property).find(|text| *text != "0")?;
        text.parse().ok()
    }

    /// Returns the names in a list of units.
    pub fn units(&self, property: Property) -> impl Iterator<Item = String> {
        let names = self.all(property).flat_map(str::split_whitespace);
        // systemctl quotes a name that has a backslash.
        names.map(|name| name.trim_matches('"').replace("\\\\", "\\"))
    }

    /// Whether systemd has read the unit's file. Needs [`Property::LoadState`].
    #[must_use]
    pub fn is_loaded(&self) -> bool {
        self.text(Property::LoadState) == "loaded"
    }

    /// Returns the file that each command runs.
    pub fn programs(&self) -> impl Iterator<Item = &str> {
        self.fields("{ path=", " ; ")
    }

    /// Returns the words of each command, which have lost their quotes. None is empty.
    pub fn commands(&self) -> impl Iterator<Item = Vec<String>> {
        let lines = self.fields(" ; argv[]=", " ; ignore_errors=");
        lines.map(|line| line.split(' ').map(str::to_owned).collect())
    }

    fn fields(&self, start: &'static str, end: &'static str) -> impl Iterator<Item = &str> {
        let commands = self.0.iter().filter(|(key, _)| key.starts_with("Exec"));
        commands.filter_map(move |(_, value)| Some(value.split_once(start)?.1.split_once(end)?.0))
    }
}

/// Returns the properties of each unit, in the order of `units`. A pattern stands for the units that
/// systemd has in memory.
///
/// # Errors
/// Returns the reason if systemd does not answer.
pub fn show(
    properties: &[Property],
    units: &[impl AsRef<str>],
    runner: &Runner<'_>,
) -> Result<Vec<Properties>, String> {
    show_with(Command::new("systemctl"), properties, units, runner)
}

fn show_with(
    mut systemctl: Command,
    properties: &[Property],
    units: &[impl AsRef<str>],
    runner: &Runner<'_>,
) -> Result<Vec<Properties>, String> {
    // Without a unit, systemctl would show the manager.
    if units.is_empty() {
        return Ok(Vec::new());
    }
    let units: Vec<&str> = units.iter().map(AsRef::as_ref).collect();
    let names = Vec::from_iter(properties.iter().map(|name| format!("{name:?}"))).join(",");
    systemctl.args(["show", "--all", &format!("--property={names}"), "--"]);
    systemctl.args(&units).env_remove("NOTIFY_SOCKET");
    let ended = runner.finish(systemctl.stdin(Stdio::null()));
    let shown = ended.and_then(|ended| {
        let why = String::from_utf8_lossy(&ended.stderr);
        match Vec::from_iter(why.split_whitespace()).join(" ") {
            _ if ended.status.success() => Ok(ended.stdout),
            why if why.is_empty() => Err(io::Error::other(ended.status.to_string())),
            why => Err(io::Error::other(why)),
        }
    });
    let shown =
        shown.map_err(|why| format!("cannot ask systemd about {}: {why}", units.join(", ")))?;
    let text = String::from_utf8_lossy(&shown);
    let lines = Vec::from_iter(text.lines());
    // A unit that has none of the properties is an empty block.
    let blocks = lines.split(|line| line.is_empty());
    Ok(blocks
        .map(|block| Properties::parse(&block.join("\n")))
        .collect())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::Property::{Id, MainPID, Wants};
    use super::*;

    fn shown_by(line: &str) -> Result<Vec<Properties>, String> {
        let mut systemctl = Command::new("sh");
        systemctl.args(["-c", line]);
        let runner = Runner::within(Duration::from_secs(60));
        show_with(systemctl, &[Id, MainPID], &["a", "b", "c"], &runner)
    }

    #[test]
    fn each_unit_has_its_own_block() {
        let shown = shown_by(r"printf 'MainPID=7\nId=%s\n\n\nMainPID=0\n' $2").unwrap();
        let pids = Vec::from_iter(shown.iter().map(|unit| unit.number(MainPID)));
        assert_eq!(pids, [Some(7), None, None]);
        assert_eq!(shown[0].text(Id), "--property=Id,MainPID");
    }

    #[test]
    fn more_output_than_a_pipe_holds_is_complete() {
        let shown = shown_by("echo Wants=$(seq 100000)").unwrap();
        assert_eq!(shown[0].units(Wants).count(), 100_000);
    }

    #[test]
    fn a_failure_always_has_a_reason() {
        for (line, why) in [
            ("echo no bus >&2; false", "no bus"),
            ("false", "exit status: 1"),
        ] {
            let expected = format!("cannot ask systemd about a, b, c: {why}");
            assert_eq!(shown_by(line), Err(expected));
        }
    }

    #[test]
    fn a_command_has_its_file_and_its_words() {
        let unit = Properties::parse(
            "ExecStart={ path=/bin/sh ; argv[]=sh -c a ; b ; ignore_errors=no ; pid=0 }\nId=a",
        );
        assert_eq!(Vec::from_iter(unit.programs()), ["/bin/sh"]);
        assert_eq!(
            Vec::from_iter(unit.commands()),
            [["sh", "-c", "a", ";", "b"]]
        );
    }
}
