//! Asks the service for its number of calls.
//!
//! A lasting connection is cheapest, and the server's own client is the fallback.

use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use repl_base::system::step;
use repl_cluster::manager::config::service::Counter;
use repl_cluster::manager::host::account;
use repl_service::protocols::{CallConsole, call_console};

const TIMEOUT: Duration = Duration::from_secs(10);

pub(super) type Count = Result<u32, String>;

/// Returns the number of calls, including those that still ring.
pub fn count_calls(counter: &Counter) -> Count {
    Asker::of(counter).count(true)
}

struct Asker<'a> {
    client: [&'a str; 3],
    /// `None` for a shell line.
    console: Option<Box<dyn CallConsole>>,
}

impl<'a> Asker<'a> {
    fn of(counter: &'a Counter) -> Self {
        let (client, console) = match counter {
            Counter::Server(phone) => (phone.count_command, Some(call_console(phone))),
            Counter::Command(line) => (["/bin/sh", "-c", line], None),
        };
        Self { client, console }
    }

    fn count(&mut self, may_permit_stop: bool) -> Count {
        let shown = self
            .console
            .as_mut()
            .and_then(|console| console.show_calls(may_permit_stop));
        let known = shown.and_then(|shown| self.parse(&shown));
        known.map_or_else(|| self.run_client(), Ok)
    }

    fn run_client(&self) -> Count {
        let [program, flag, line] = self.client;
        let ended = step::run(
            account::command(program).args([flag, line]),
            TIMEOUT,
            &|| false,
        );
        // The line may hold a password, so it stays out of the messages.
        let output = ended
            .result()
            .map_err(|why| format!("the count fails: {why}"))?;
        self.parse(&output)
            .ok_or_else(|| "the count does not print a number".to_owned())
    }

    fn parse(&self, output: &str) -> Option<u32> {
        match &self.console {
            Some(console) => console.count_in(output),
            None => output.trim_end().lines().next_back()?.trim().parse().ok(),
        }
    }
}

/// Counts on a thread, until this value is dropped. Each result unparks the creating thread.
pub(super) struct Counting {
    requests: Sender<bool>,
    results: Receiver<Count>,
}

impl Counting {
    pub(super) fn start(counter: Counter) -> Result<Self, String> {
        let ((requests, requested), (sender, results)) = (channel::<bool>(), channel());
        let reader = std::thread::current();
        step::spawn("count", move || {
            let mut asker = Asker::of(&counter);
            for is_awaited in requested {
                let _ = sender.send(asker.count(is_awaited));
                reader.unpark();
            }
        })?;
        Ok(Self { requests, results })
    }

    /// Begins a count, which gets exactly one result.
    pub(super) fn begin(&self, is_awaited: bool) {
        let _ = self.requests.send(is_awaited);
    }

    pub(super) fn result(&self) -> Option<Count> {
        self.results.try_recv().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_clear_answer_is_a_count() {
        let server = |key: &str| key.parse::<Counter>().unwrap();
        let command = || Counter::Command(String::new());
        for (counter, output, count) in [
            (
                server("asterisk"),
                "4 active channels\n2 of 9 max active calls\n7 calls processed",
                Some(2),
            ),
            (
                server("asterisk"),
                "PJSIP/a\nPJSIP/b\n2 active channels\n0 active calls",
                Some(1),
            ),
            (
                server("asterisk"),
                "Message/ast_msg_queu\n1 active channel\n0 active calls",
                Some(0),
            ),
            (server("asterisk"), "No such command", None),
            (server("freeswitch"), "\n3 total.\n\n", Some(3)),
            (command(), "warning: old client\n 12\r\n\n", Some(12)),
            (command(), "0 rows", None),
            (command(), "", None),
        ] {
            assert_eq!(Asker::of(&counter).parse(output), count, "{output}");
        }
    }
}
