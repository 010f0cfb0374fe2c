//! `attach` and `attach --check` for a device that is already attached.

use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use repl_base::Failure;

use super::block::{is_read_only, user};
use super::holder::control;
use super::point::shown::Shown;
use super::server::{self, Link};
use super::state::State;
use super::{AttachRequest, PAUSE, kernel};

/// How long a check waits without a sign that the device will reconnect. At the end of a restart, a
/// busy `repld` can miss a status request, and the holder is replaced. A failed check ends all calls.
const GRACE: Duration = Duration::from_secs(3);

/// Returns the message for a device that was detached by force but is still in use.
pub(super) fn force_detached_message(device: &Path, user: Option<String>) -> String {
    format!(
        "{} was detached by force, but is still held by {}: stop or unmount that first",
        device.display(),
        user.unwrap_or_else(|| "a process that has it open".to_owned())
    )
}

/// Returns the message for a device that has lost its server.
pub(super) fn lost_server_message(device: &Path) -> String {
    let shown = device.display();
    format!(
        "{shown} is attached, but its server has stopped or restarted, so reads fail. Stop or \
         unmount what uses it, run replctl detach {shown}, and attach it again"
    )
}

/// Checks that an attached device matches the request and is still connected.
///
/// `check_only` is `--check`. It also accepts a device that `replctl` did not attach, and a server
/// that fails reads for all clients.
pub(super) fn check_attached(
    state: &State,
    request: &AttachRequest<'_>,
    check_only: bool,
    deadline: Instant,
) -> Result<(), Failure> {
    let device = request.device;
    let shown = device.display();
    if let Some(point) = Shown::of(state) {
        return Err(point.is_in_the_way(device));
    }
    let served = kernel::server(device);
    let why = match state.recorded() {
        Some(_) if state.is_force_detached() => force_detached_message(device, user(device)),
        Some(what) if !state.is_of(request) => format!(
            "{shown} is attached to something else, {}: run replctl detach {shown} first",
            what.trim().replace('\n', " at ")
        ),
        None if served.is_some() => format!(
            "{shown} is already attached by {}: choose another device",
            served.unwrap_or_default()
        ),
        None if !check_only => format!(
            "{shown} is already attached, but not by replctl: use it as it is, or run replctl \
             detach {shown} first"
        ),
        _ if request.read_only && !is_read_only(device) => {
            format!("{shown} is already attached read-write: run replctl detach {shown} first")
        }
        _ => match settled_link(state, request, check_only, deadline)? {
            Link::Waiting => waiting_message(state),
            Link::Lost => match state.failure() {
                Some(why) => failed_message(device, &why),
                None => lost_server_message(device),
            },
            Link::Errors if !check_only => format!(
                "{shown} is attached, but reads from {} fail for all clients: see replctl status",
                request.volume
            ),
            _ => return Ok(()),
        },
    };
    Err(Failure::Failed(why))
}

/// Returns the state of the connection, after giving the holder time to reconnect. Unless
/// `check_only` is set, this starts a holder that is missing.
fn settled_link(
    state: &State,
    request: &AttachRequest<'_>,
    check_only: bool,
    deadline: Instant,
) -> Result<Link, Failure> {
    if state.is_held() && !check_only {
        control::start(state)?;
    }
    let look = || match server::link(state, request) {
        // For a check, a restart in place only suspends the I/O.
        Link::Waiting if check_only && server::is_restarting(request.socket) => Link::Connected,
        link => link,
    };
    // A check waits only for a reconnection that is due, as at the end of a restart.
    let is_due =
        || !check_only || (control::report(state).is_some() && server::is_primary(request.socket));
    Ok(await_link(look, is_due, deadline))
}

/// Looks again while the device waits, unless no reconnection has been due for [`GRACE`].
fn await_link(
    mut look: impl FnMut() -> Link,
    is_due: impl Fn() -> bool,
    deadline: Instant,
) -> Link {
    let mut give_up_at = deadline;
    loop {
        let link = look();
        if link != Link::Waiting {
            return link;
        }
        give_up_at = match is_due() {
            true => deadline,
            false => give_up_at.min(Instant::now() + GRACE),
        };
        if Instant::now() + PAUSE >= give_up_at {
            return link;
        }
        sleep(PAUSE);
    }
}

/// Returns the message for a device whose I/O waits for a new connection.
fn waiting_message(state: &State) -> String {
    let shown = state.device().display();
    let Some(report) = control::report(state) else {
        return format!(
            "{shown} has lost its server and its holder, so its I/O waits: repeat its replctl \
             attach to reconnect it, or run replctl detach --force {shown} to fail its I/O"
        );
    };
    let cause = match report.problem.as_str() {
        "" => String::new(),
        problem => format!(" ({problem})"),
    };
    format!(
        "{shown} has lost its server, and its I/O waits until a Primary serves it again{cause}. To \
         fail its I/O instead, run replctl detach --force {shown}"
    )
}

/// Returns the message for a device that its holder has failed.
fn failed_message(device: &Path, why: &str) -> String {
    let shown = device.display();
    format!(
        "{shown} is disconnected for good, so reads fail: {why}. Stop or unmount what uses it, run \
         replctl detach {shown}, and attach it again"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::attach::tests::{holder_with, request};

    #[track_caller]
    fn refused(state: &State, request: &AttachRequest<'_>, check_only: bool, words: &str) {
        let why = check_attached(state, request, check_only, Instant::now()).unwrap_err();
        assert!(why.to_string().contains(words), "{why}");
    }

    #[test]
    fn an_attached_device_must_be_of_the_requested_volume_and_mode() {
        let dir = tempfile::tempdir().unwrap();
        let state = State::in_dir(&dir, "device");
        let socket = dir.path().join("nbd.sock");
        let mut db = request("db", &socket);
        state.record(&db).unwrap();
        db.read_only = true;
        for check_only in [false, true] {
            refused(
                &state,
                &request("rec", &socket),
                check_only,
                "something else, db at ",
            );
            refused(&state, &db, check_only, "attached read-write");
        }
        state.record_forced_detach().unwrap();
        refused(&state, &db, true, "detached by force");
    }

    #[test]
    fn a_check_outlasts_a_missed_status_but_not_a_missing_primary() {
        let deadline = Instant::now() + Duration::from_secs(600);
        let after = |looks: u128| {
            let mut waiting = (0..looks).map(|_| Link::Waiting);
            let look = || waiting.next().unwrap_or(Link::Connected);
            await_link(look, || false, deadline)
        };
        assert_eq!(after(1), Link::Connected);
        assert_eq!(
            after(2 * GRACE.as_millis() / PAUSE.as_millis()),
            Link::Waiting
        );
    }

    #[test]
    fn only_a_check_goes_on_with_a_device_that_has_no_record() {
        let dir = tempfile::tempdir().unwrap();
        let state = State::in_dir(&dir, "device");
        let socket = dir.path().join("nbd.sock");
        refused(&state, &request("db", &socket), false, "not by replctl");
        refused(
            &state,
            &request("db", &socket),
            true,
            "its server has stopped",
        );
    }

    #[test]
    fn a_waiting_or_failed_device_is_reported_with_its_cause() {
        let dir = tempfile::tempdir().unwrap();
        let state = State::in_dir(&dir, "device");
        let socket = dir.path().join("nbd.sock");
        let db = request("db", &socket);
        state.record(&db).unwrap();
        assert!(waiting_message(&state).contains("and its holder"));
        let _holder = holder_with(&state, false, "no majority");
        for check_only in [false, true] {
            refused(&state, &db, check_only, "serves it again (no majority).");
        }
        state.record_failure("the lease has ended");
        refused(
            &state,
            &db,
            true,
            "for good, so reads fail: the lease has ended",
        );
    }
}
