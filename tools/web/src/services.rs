//! Queries, starts and stops this host's services, and lists its phones, as the config specifies.

use std::process::Command;
use std::time::Duration;

use nix::time::{ClockId, clock_gettime};
use repl_base::system::systemd::Property::{
    self, ActiveState, LoadState, StateChangeTimestampMonotonic, SubState,
};
use repl_base::system::systemd::{self, Properties};
use repl_cluster::config::{Config, Node, NodeRole, WebControl, WebService};
use repl_cluster::manager::config::service::full_unit_name;

use super::command::{OUTPUT_BYTES_MAX, Said, run, shell, shortened};
use super::facts::{Action, Service, State, Table};

/// The timeout of a status query or of the `phones` command.
const ASK_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout of a start or stop command. systemd gives a unit 90 s.
const ACT_TIMEOUT: Duration = Duration::from_secs(100);

/// The most phones that the page lists for one host.
const ROWS_MAX: usize = 1000;
/// Keeps a table small enough to send to other nodes every second.
const TABLE_BYTES_MAX: usize = 256 << 10;
/// The most columns that the page shows of the `phones` command's output.
const COLUMNS_MAX: usize = 12;
const CELL_CHARS_MAX: usize = 200;

const PROPERTIES: [Property; 4] = [
    LoadState,
    ActiveState,
    SubState,
    StateChangeTimestampMonotonic,
];

/// The configured services and `phones` command of this host.
pub(super) struct Services {
    services: Vec<WebService>,
    /// The other units of `[service]`. They have no buttons, because `auto-failover` controls them.
    managed: Vec<WebService>,
    phones: Option<String>,
    /// The environment variables that are set for the configured commands.
    environment: [(&'static str, String); 3],
}

impl Services {
    pub(super) fn new(config: &Config, node: &Node) -> Self {
        let web = config.web.as_ref();
        let services = web.map(|web| web.services.clone()).unwrap_or_default();
        let listed = Vec::from_iter(services.iter().filter_map(unit).map(full_unit_name));
        let declared = config
            .service
            .iter()
            .filter(|_| node.role == NodeRole::Data);
        let units = declared.flat_map(|declared| &declared.units);
        let managed = units
            .filter(|unit| !listed.contains(unit))
            .map(|unit| WebService {
                name: unit.trim_end_matches(".service").to_owned(),
                control: WebControl::Unit(unit.clone()),
            });
        Self {
            managed: managed.collect(),
            services,
            phones: web.and_then(|web| web.phones.clone()),
            environment: [
                ("REPLICATOR_RESOURCE", config.resource.clone()),
                ("REPLICATOR_NODE", node.name.clone()),
                ("REPLICATOR_CONFIG", config.file.display().to_string()),
            ],
        }
    }

    /// Builds a shell command for `line`, with the `REPLICATOR_*` environment variables set.
    fn shell(&self, line: &str) -> Command {
        let mut command = shell(line);
        command.envs(self.environment.iter().map(|(key, value)| (key, value)));
        command
    }

    pub(super) fn find(&self, name: &str) -> Option<&WebService> {
        self.services.iter().find(|service| service.name == name)
    }

    /// Returns the states of all services, in config order.
    pub(super) fn states(&self) -> Vec<Service> {
        let all = self.managed.iter().chain(&self.services);
        let units: Vec<&str> = all.clone().filter_map(unit).collect();
        let mut told =
            systemd::show(&PROPERTIES, &units, ASK_TIMEOUT, &|| false).map(Vec::into_iter);
        let state = |service: &WebService| match (&service.control, &mut told) {
            (
                WebControl::Commands {
                    status,
                    start,
                    stop,
                },
                _,
            ) => {
                let said = run(self.shell(status), ASK_TIMEOUT);
                by_command(&service.name, said, start.is_some(), stop.is_some())
            }
            (WebControl::Unit(_), Ok(answers)) => {
                let answer = answers.next().unwrap_or_default();
                by_systemd(&service.name, &answer, now_us())
            }
            (WebControl::Unit(_), Err(why)) => unknown(&service.name, why.clone()),
        };
        let mut states = Vec::from_iter(all.map(state));
        for managed in &mut states[..self.managed.len()] {
            managed.actions.clear();
        }
        states
    }

    /// Starts, stops or restarts a service, and waits for the result.
    ///
    /// # Errors
    ///
    /// The command failed, timed out, or is not configured.
    pub(super) fn act(&self, service: &WebService, action: Action) -> Result<(), String> {
        let done = |command| match run(command, ACT_TIMEOUT)? {
            Said { code: 0, .. } => Ok(()),
            said => Err(said.complaint()),
        };
        let (start, stop) = match &service.control {
            WebControl::Unit(unit) => {
                return done(systemd::command(&[action.word(), "--"], &[unit]));
            }
            WebControl::Commands { start, stop, .. } => (start, stop),
        };
        let steps = match action {
            Action::Start => vec![start],
            Action::Stop => vec![stop],
            Action::Restart => vec![stop, start],
        };
        for step in steps {
            let Some(line) = step else {
                let word = action.word();
                return Err(format!("the config has no command to {word} this service"));
            };
            done(self.shell(line))?;
        }
        Ok(())
    }

    /// Returns the registered phones, or `None` if the config has no `phones` command.
    pub(super) fn phones(&self) -> Option<Result<Table, String>> {
        let said = run(self.shell(self.phones.as_ref()?), ASK_TIMEOUT);
        Some(said.and_then(|said| match said.code {
            0 if said.is_complete => Ok(table(&said.stdout)),
            0 => Err(format!(
                "the phones command printed more than {} MiB, or left a process running",
                OUTPUT_BYTES_MAX >> 20
            )),
            _ => Err(said.complaint()),
        }))
    }
}

fn unit(service: &WebService) -> Option<&str> {
    match &service.control {
        WebControl::Unit(unit) => Some(unit),
        WebControl::Commands { .. } => None,
    }
}

/// Returns the microseconds since boot, on the monotonic clock that systemd uses.
fn now_us() -> u64 {
    let now = clock_gettime(ClockId::CLOCK_MONOTONIC).map(Duration::from);
    u64::try_from(now.unwrap_or_default().as_micros()).unwrap_or(u64::MAX)
}

fn unknown(name: &str, detail: String) -> Service {
    Service {
        name: name.to_owned(),
        state: State::Unknown,
        detail,
        seconds: None,
        actions: Vec::new(),
    }
}

fn by_systemd(name: &str, unit: &Properties, now_us: u64) -> Service {
    if unit.text(LoadState) == "not-found" {
        return unknown(name, "unit not found on this host".to_owned());
    }
    let (active, sub) = (unit.text(ActiveState), unit.text(SubState));
    let state = match active {
        "active" | "reloading" => State::Runs,
        "inactive" => State::Stopped,
        "activating" | "deactivating" => State::Changes,
        "failed" => State::Failed,
        _ => State::Unknown,
    };
    let since = unit.number(StateChangeTimestampMonotonic);
    Service {
        name: name.to_owned(),
        state,
        detail: match (active, sub) {
            ("active", "running") => "running".to_owned(),
            ("inactive", "dead") => "stopped".to_owned(),
            ("failed", "failed") => "failed".to_owned(),
            _ => format!("{active} ({sub})"),
        },
        seconds: since.map(|since| now_us.saturating_sub(since) / 1_000_000),
        actions: actions(state, true, true),
    }
}

fn by_command(name: &str, said: Result<Said, String>, starts: bool, stops: bool) -> Service {
    let (state, detail) = match said {
        Ok(said) => {
            let state = match said.code {
                0 => State::Runs,
                // By the LSB convention for init scripts, these codes mean "not running".
                1..=3 => State::Stopped,
                _ => State::Failed,
            };
            let first = said
                .stdout
                .lines()
                .map(str::trim)
                .find(|line| !line.is_empty());
            let detail = match (first, state) {
                (Some(line), _) => shortened(line, CELL_CHARS_MAX),
                (None, _) if !said.stderr.trim().is_empty() => said.complaint(),
                (None, State::Runs) => "running".to_owned(),
                (None, State::Stopped) => "stopped".to_owned(),
                (None, _) => format!("failed with {}", said.complaint()),
            };
            (state, detail)
        }
        Err(why) => (State::Unknown, why),
    };
    Service {
        name: name.to_owned(),
        state,
        detail,
        seconds: None,
        actions: actions(state, starts, stops),
    }
}

/// Returns the actions to offer in `state`. `starts` and `stops` indicate whether the service has a
/// start command and a stop command.
fn actions(state: State, starts: bool, stops: bool) -> Vec<Action> {
    let wanted = match state {
        State::Runs => [Action::Restart, Action::Stop].as_slice(),
        State::Stopped => &[Action::Start],
        State::Changes | State::Failed | State::Unknown => {
            &[Action::Start, Action::Restart, Action::Stop]
        }
    };
    let can = |action: &Action| match action {
        Action::Start => starts,
        Action::Stop => stops,
        Action::Restart => starts && stops,
    };
    wanted.iter().copied().filter(can).collect()
}

/// Parses tab-separated text whose first line holds the column names.
fn table(text: &str) -> Table {
    let text = text.trim_start_matches('\u{feff}');
    let mut lines = records(text).into_iter();
    let cells = |line: String| -> Vec<String> {
        let cells = line.split('\t').take(COLUMNS_MAX);
        cells
            .map(|cell| shortened(cell.trim(), CELL_CHARS_MAX))
            .collect()
    };
    let columns = lines.next().map(cells).unwrap_or_default();
    let (count, mut bytes) = (lines.len(), 0);
    let fits = |row: &Vec<String>| {
        bytes += row.iter().map(String::len).sum::<usize>();
        bytes <= TABLE_BYTES_MAX
    };
    let rows: Vec<_> = lines.take(ROWS_MAX).map(cells).take_while(fits).collect();
    Table {
        columns,
        more: count - rows.len(),
        rows,
    }
}

/// Returns the non-empty lines of a table. A phone can fold a SIP header over several lines. A
/// continuation line starts with white space, and is joined to its row unless that would give the
/// row too many columns.
fn records(text: &str) -> Vec<String> {
    let mut records: Vec<String> = Vec::new();
    let (mut header_tabs, mut row_tabs) = (0, 0);
    for line in text.lines().filter(|line| !line.trim().is_empty()) {
        let tabs = |text: &str| text.matches('\t').count();
        let rest = line.trim_start();
        // After a complete row, a leading tab is an empty first cell.
        let is_folded = line.starts_with(' ') || (line.starts_with('\t') && row_tabs < header_tabs);
        let fits = header_tabs > 0 && row_tabs + tabs(rest) <= header_tabs;
        match records.as_mut_slice() {
            [_, .., row] if is_folded && fits => {
                row.extend([" ", rest]);
                row_tabs += tabs(rest);
            }
            earlier => {
                row_tabs = tabs(line);
                if earlier.is_empty() {
                    header_tabs = row_tabs;
                }
                records.push(line.to_owned());
            }
        }
    }
    records
}

#[cfg(test)]
mod tests {
    use super::*;

    fn by_systemd(name: &str, shown: &str, now_us: u64) -> Service {
        super::by_systemd(name, &Properties::parse(shown), now_us)
    }

    #[test]
    fn what_systemd_says_of_a_unit() {
        let say = |active, sub| {
            format!(
                "ActiveState={active}\nSubState={sub}\nLoadState=loaded\nStateChangeTimestampMonotonic=5000000\n"
            )
        };
        let service = |active, sub| by_systemd("pbx", &say(active, sub), 65_000_000);
        let runs = service("active", "running");
        assert_eq!(
            (runs.state, runs.detail.as_str(), runs.seconds),
            (State::Runs, "running", Some(60))
        );
        assert_eq!(runs.actions, [Action::Restart, Action::Stop]);
        assert_eq!(service("inactive", "dead").actions, [Action::Start]);
        assert_eq!(service("failed", "failed").state, State::Failed);
        assert_eq!(service("activating", "start-pre").state, State::Changes);
        let strange = by_systemd("pbx", "LoadState=not-found\nActiveState=inactive\n", 1);
        assert_eq!((strange.state, strange.actions), (State::Unknown, vec![]));
        assert_eq!(by_systemd("pbx", "", 1).state, State::Unknown);
    }

    #[test]
    fn a_service_can_be_commands() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("runs").display().to_string();
        let service = |file: &str| WebService {
            name: "pbx".into(),
            control: WebControl::Commands {
                status: format!("test -e '{file}' && echo up || {{ echo down; exit 3; }}"),
                start: Some(format!("touch '{file}'")),
                stop: Some(format!("rm '{file}'")),
            },
        };
        let services = |phones: &str| Services {
            managed: Vec::new(),
            services: vec![service(&file)],
            phones: Some(phones.to_owned()),
            environment: [
                ("A", "1".into()),
                ("REPLICATOR_NODE", "pbx-a".into()),
                ("C", "3".into()),
            ],
        };
        let here = services("echo \"phone on $REPLICATOR_NODE\"");
        let state = || here.states().remove(0);
        let act = |action| here.act(&here.services[0], action);
        assert_eq!(
            (state().state, state().detail.as_str()),
            (State::Stopped, "down")
        );
        assert!(act(Action::Restart).unwrap_err().contains("runs"));
        act(Action::Start).unwrap();
        assert_eq!(
            (state().state, state().detail.as_str()),
            (State::Runs, "up")
        );
        act(Action::Restart).unwrap();
        act(Action::Stop).unwrap();
        assert_eq!(state().state, State::Stopped);

        assert_eq!(here.phones().unwrap().unwrap().columns, ["phone on pbx-a"]);
        let silent = services("echo no database >&2; exit 1");
        assert!(
            silent
                .phones()
                .unwrap()
                .unwrap_err()
                .contains("no database")
        );
    }

    #[test]
    fn many_phones_are_counted_exactly_or_not_at_all() {
        let phones = |command: &str| {
            let services = Services {
                managed: Vec::new(),
                services: Vec::new(),
                phones: Some(command.to_owned()),
                environment: ["A", "B", "C"].map(|key| (key, String::new())),
            };
            services.phones().unwrap()
        };
        let many = phones("echo phone; seq -f %0150g 5000").unwrap();
        assert_eq!(many.rows.len() + many.more, 5000);
        let cut = phones("echo phone; head -c 20000000 /dev/zero").unwrap_err();
        assert!(cut.contains("more than 16 MiB"), "{cut}");
    }

    #[test]
    fn a_folded_header_stays_in_its_row() {
        let found = table("a\tb\tc\n1\tx\r\n y\t2\n3\tx\r\n\ty\t4\n\t5\t6\n 7\t8\tx\n y\n");
        let rows = [
            ["1", "x y", "2"],
            ["3", "x y", "4"],
            ["", "5", "6"],
            ["7", "8", "x y"],
        ];
        assert_eq!(found.rows, rows);
    }

    #[test]
    fn phones_are_a_table_however_it_was_saved() {
        let found = table("\u{feff}phone\tserver\r\n\r\n100\t<b>a</b>\r\n101\t\r\n");
        assert_eq!(found.columns, ["phone", "server"]);
        assert_eq!(found.rows, [["100", "<b>a</b>"], ["101", ""]]);
        let long = table(&format!("a\n{}", "x\n".repeat(ROWS_MAX + 5)));
        assert_eq!((long.rows.len(), long.more), (ROWS_MAX, 5));
        assert_eq!(table(""), Table::default());
    }

    #[test]
    fn exit_codes_one_to_three_mean_stopped_and_the_first_line_is_the_detail() {
        for (code, state) in [
            (0, State::Runs),
            (1, State::Stopped),
            (3, State::Stopped),
            (4, State::Failed),
        ] {
            let said = Said {
                code,
                stdout: "\n first \nlast\n".into(),
                stderr: String::new(),
                is_complete: true,
            };
            let service = by_command("pbx", Ok(said), true, true);
            assert_eq!((service.state, &*service.detail), (state, "first"));
        }
    }

    #[test]
    fn a_silent_status_command_has_its_state_in_words() {
        for (line, detail) in [
            ("true", "running"),
            ("exit 3", "stopped"),
            ("exit 4", "failed with exit code 4"),
            ("echo no socket >&2; exit 1", "no socket"),
        ] {
            let said = run(shell(line), ASK_TIMEOUT);
            assert_eq!(by_command("pbx", said, true, true).detail, detail);
        }
    }

    #[test]
    fn a_restart_is_offered_only_with_both_commands() {
        assert_eq!(actions(State::Failed, true, false), [Action::Start]);
        assert_eq!(actions(State::Failed, false, true), [Action::Stop]);
        assert_eq!(actions(State::Failed, true, true).len(), 3);
    }

    #[test]
    fn a_unit_that_never_changed_has_no_age_and_transitions_have_their_states() {
        for (active, state) in [("reloading", State::Runs), ("deactivating", State::Changes)] {
            let answer = format!("ActiveState={active}\nStateChangeTimestampMonotonic=0\n");
            let service = by_systemd("pbx", &answer, 9_000_000);
            assert_eq!((service.state, service.seconds), (state, None));
        }
    }

    #[test]
    fn a_table_is_limited_in_columns_and_in_bytes() {
        let row = vec!["x".repeat(128); COLUMNS_MAX + 1].join("\t") + "\n";
        let found = table(&row.repeat(201));
        let fitting = TABLE_BYTES_MAX / (128 * COLUMNS_MAX);
        assert_eq!(
            (found.columns.len(), found.rows.len(), found.more),
            (COLUMNS_MAX, fitting, 200 - fitting)
        );
    }
}
