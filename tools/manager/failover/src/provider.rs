//! Runs the program for an address that a provider routes. Each call has a thread of its own.

use std::process::Command;
use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use repl_base::system::mutex::lock;
use repl_base::system::step::{self, Cancel};
use repl_cluster::manager::config::provider::Provider;
use repl_service::Clock;
use supervisor::{Call, Exposure, Moment, Owner, Reply};

use super::wake::Task;

/// The `PATH` of a systemd unit. Ubuntu installs `aws` as a snap.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/snap/bin";
/// How long this process waits for a call's thread to kill the program, before it ends itself.
const KILL_WAIT: Duration = Duration::from_millis(100);

/// Runs the program once. The environment is fixed, so that `protect` does not succeed with
/// credentials that only the operator's shell has.
pub fn run(provider: &Provider, call: Call, cancel: Cancel<'_>) -> Reply {
    let mut command = Command::new(&provider.program);
    command
        .arg(if call == Call::Take { "take" } else { "owner" })
        .args(&provider.arguments);
    command.current_dir("/").env_clear().envs([
        ("PATH", PATH),
        ("HOME", "/root"),
        ("LANG", "C.UTF-8"),
    ]);
    command.envs((call == Call::Test).then_some(("REPLICATOR_STANDBY", "yes")));
    match step::run(&mut command, call.timeout(), cancel).result() {
        Ok(_) if call == Call::Take => Reply::Accepted,
        Ok(output) => owner_in(&output),
        Err(why) => Reply::Failed(
            repl_cluster::host::program::check(&provider.program)
                .err()
                .unwrap_or(why),
        ),
    }
}

/// Finds the answer among the warnings that a provider's tool may print.
fn owner_in(output: &str) -> Reply {
    let answer = output.lines().rev().find_map(|line| match line.trim() {
        "here" => Some(Reply::Owner(Owner::Here)),
        "other" => Some(Reply::Owner(Owner::Other)),
        "nobody" => Some(Reply::Owner(Owner::Nobody)),
        "unknown" => Some(Reply::Failed("the program answers unknown".to_owned())),
        _ => None,
    });
    answer.unwrap_or_else(|| {
        Reply::Failed("the program printed none of the lines here, other and nobody".to_owned())
    })
}

/// A call whose reply the main loop has not taken. Dropping it kills the program.
pub(super) struct OpenCall {
    call: Call,
    /// The thread kills the program at this time, even if the main loop is blocked.
    kill_at: Arc<Mutex<Moment>>,
    reply: Receiver<Reply>,
}

fn deadline(call: Call, exposure: Exposure) -> Moment {
    match (call, exposure) {
        (Call::Take, Exposure::Open(until)) => until,
        (Call::Take, _) => Moment::default(),
        (Call::Check | Call::Test, _) => Moment(Duration::MAX),
    }
}

impl OpenCall {
    pub(super) fn begin(provider: &Provider, call: Call, exposure: Exposure) -> Self {
        let kill_at = Arc::new(Mutex::new(deadline(call, exposure)));
        let (sender, reply) = sync_channel(1);
        let (provider, wanted, refusal) =
            (provider.clone(), Arc::downgrade(&kill_at), sender.clone());
        let is_late = move || {
            wanted
                .upgrade()
                .is_none_or(|at| Moment::now() >= *lock(&at))
        };
        let work = move || drop(sender.send(run(&provider, call, &is_late)));
        if let Err(why) = Task::spawn("provider", work) {
            let _ = refusal.send(Reply::Failed(why));
        }
        Self {
            call,
            kill_at,
            reply,
        }
    }

    /// Lets a call that takes the address run for as long as the service may use the network.
    pub(super) fn follow(&self, exposure: Exposure) {
        self.set_deadline(deadline(self.call, exposure));
    }

    fn set_deadline(&self, at: Moment) {
        *lock(&self.kill_at) = at;
    }

    /// Returns the reply once, when the call has ended.
    pub(super) fn reply(&self) -> Option<Reply> {
        self.reply.try_recv().ok()
    }

    /// Kills the program, and waits briefly for that. The call still gets its reply.
    pub(super) fn interrupt(&self) {
        self.set_deadline(Moment::default());
        let until = Moment::now().after(KILL_WAIT);
        // The thread has the only weak reference.
        while Arc::weak_count(&self.kill_at) > 0 && Moment::now() < until {
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    /// Writes the script in a child process, so that no other test's child inherits it while open.
    fn script(dir: &std::path::Path, body: &str) -> Provider {
        let program = dir.join("own");
        let mut write = Command::new("sh");
        write.args(["-c", "printf '#!/bin/sh\\n%s\\n' \"$0\" > \"$1\"", body]);
        assert!(write.arg(&program).status().unwrap().success());
        std::fs::set_permissions(&program, PermissionsExt::from_mode(0o755)).unwrap();
        Provider {
            program,
            arguments: vec![dir.join("fifo").display().to_string()],
        }
    }

    #[test]
    fn only_a_whole_line_of_a_successful_program_names_the_owner() {
        let dir = tempfile::tempdir().unwrap();
        for (body, owner) in [
            ("printf 'here\\r\\n'; echo a warning >&2", Some(Owner::Here)),
            (
                "[ $1$REPLICATOR_STANDBY$CARGO = owneryes ] && echo other",
                Some(Owner::Other),
            ),
            ("echo nobody", Some(Owner::Nobody)),
            ("echo here; exit 1", None),
            ("echo not here", None),
            ("echo unknown", None),
        ] {
            match run(&script(dir.path(), body), Call::Test, &|| false) {
                Reply::Failed(why) => assert_eq!(owner, None, "{body}: {why}"),
                reply => assert_eq!(Some(reply), owner.map(Reply::Owner), "{body}"),
            }
        }
    }

    #[test]
    fn the_children_of_a_take_die_at_the_end_of_the_lease() {
        let dir = tempfile::tempdir().unwrap();
        let provider = script(dir.path(), "(sleep 20; echo taken) > $2 & wait");
        let fifo = provider.arguments[0].as_str();
        nix::unistd::mkfifo(fifo, nix::sys::stat::Mode::S_IRWXU).unwrap();
        let ends: [fn(&mut Option<OpenCall>); 3] = [
            |call| *call = None,
            |call| {
                call.as_ref()
                    .unwrap()
                    .follow(Exposure::Open(Moment::now().after(KILL_WAIT)))
            },
            |call| call.as_ref().unwrap().interrupt(),
        ];
        for end in ends {
            let mut call = Some(OpenCall::begin(
                &provider,
                Call::Take,
                Exposure::Open(Moment(Duration::MAX)),
            ));
            let mut output = std::fs::File::open(fifo).unwrap();
            end(&mut call);
            assert_eq!(output.read(&mut [0]).unwrap(), 0);
        }
    }
}
