//! Waits for the servers that outlive the stop of their unit.
//!
//! The stop of an init script may only send a signal, and systemd neither waits for such a unit's
//! processes nor kills them. A phone server must still write its call records to its database.

use std::io;
use std::time::Duration;

use repl_base::system::processes::stat;
use repl_base::system::programs::poll;
use repl_base::system::step::Cancel;
use rustix::process::Signal;

use crate::processes::groups_of;
use crate::view::processes::{Handle, pids_in};
use crate::view::{Host, Process};

/// How long a server gets no signal from here. Some take a second SIGTERM for an order to abort.
const PATIENCE: Duration = Duration::from_secs(10);
const KILL_WAIT: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(20);

/// Waits for the servers of units that have stopped, and kills those that take longer than `limit`.
pub fn await_end(units: &[String], limit: Duration, cancel: Cancel<'_>, say: impl Fn(&str)) {
    let host = match read(units) {
        Ok(host) => host,
        Err(why) => {
            return say(&format!(
                "warning: cannot look for remaining processes: {why}"
            ));
        }
    };
    let servers = Vec::from_iter(servers_of(units, &host));
    let Some(Process { name, unit, .. }) = servers.first() else {
        return;
    };
    say(&format!(
        "waiting for {name}, which outlives the stop of {unit}"
    ));
    let handles = Vec::from_iter(
        servers
            .iter()
            .filter_map(|own| Some(Handle::of(&stat(own.pid)?))),
    );
    let is_over = || cancel() || !handles.iter().any(|handle| handle.is_alive());
    let ends_within = |time| poll(time, PAUSE, is_over, |over| *over);
    let patience = PATIENCE.min(limit / 2);
    for (time, signal, verb) in [
        (patience, Signal::TERM, "stopping"),
        (limit - patience, Signal::KILL, "killing"),
    ] {
        if ends_within(time) {
            return;
        }
        say(&format!("{verb} the remaining processes of {unit}"));
        handles.iter().for_each(|handle| handle.signal(signal));
    }
    ends_within(KILL_WAIT);
}

fn read(units: &[String]) -> io::Result<Host> {
    let pids = pids_in(&groups_of(units).map_err(io::Error::other)?)?;
    match pids.is_empty() {
        true => Ok(Host::default()),
        false => Host::read(pids),
    }
}

/// A server has a recognised name, or listens. A unit may leave other processes on purpose, as cron
/// does with its jobs.
fn servers_of<'a>(units: &[String], host: &'a Host) -> impl Iterator<Item = &'a Process> {
    let is_recognised = |name: &str| {
        servers::all().any(|profile| profile.processes.contains(&name))
            || servers::phones().any(|phone| phone.key == name)
    };
    host.processes.iter().filter(move |process| {
        units.contains(&process.unit)
            && (is_recognised(&process.name) || host.listeners_of(process).next().is_some())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_known_by_its_name_or_its_port_and_a_job_is_none() {
        let units = ["asterisk.service", "agent.service"].map(str::to_owned);
        for (has_names, has_ports, count) in [(true, false, 1), (false, true, 1), (false, false, 0)]
        {
            let mut host = crate::view::recorded::host("pbx.target");
            host.sockets.retain(|_| has_ports);
            for process in &mut host.processes {
                process.name.retain(|_| has_names);
            }
            assert_eq!(servers_of(&units, &host).count(), count);
        }
    }
}
