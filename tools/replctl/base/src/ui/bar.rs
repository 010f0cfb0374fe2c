//! Progress bars for slow verbs. They are drawn on stderr, and only if it is a terminal.

use std::io::IsTerminal;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use repl_cluster::admin::Status;
use repl_cluster::admin::client::Client;
use repl_cluster::admin::protocol::{Request, Response};
use repl_cluster::config::Node;

/// Returns a progress bar for `total` bytes, which is hidden if stderr is not a terminal.
pub fn bytes(total: u64, what: &str) -> ProgressBar {
    let bar = ProgressBar::with_draw_target(Some(total), target());
    let style = ProgressStyle::with_template(
        "{msg} [{bar:30}] {percent:>3} % {bytes} of {total_bytes}, {bytes_per_sec}, {eta} left",
    );
    if let Ok(style) = style {
        bar.set_style(style.progress_chars("=> "));
    }
    bar.set_message(what.to_owned());
    bar
}

fn target() -> ProgressDrawTarget {
    if std::io::stderr().is_terminal() {
        ProgressDrawTarget::stderr()
    } else {
        ProgressDrawTarget::hidden()
    }
}

/// A spinner with the elapsed time, for a wait without measurable progress. Dropping it clears it.
pub struct Waiting(ProgressBar);

impl Waiting {
    /// The interval between redraws.
    const TICK: Duration = Duration::from_millis(200);

    pub fn start(what: &str, timeout_ms: u64) -> Self {
        let bar = ProgressBar::with_draw_target(None, target());
        if let Ok(style) =
            ProgressStyle::with_template("{spinner} {msg}: {elapsed} of at most {prefix}")
        {
            bar.set_style(style);
        }
        bar.set_message(what.to_owned());
        bar.set_prefix(format!("{}s", timeout_ms.div_ceil(1000)));
        bar.enable_steady_tick(Self::TICK);
        Self(bar)
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}

/// Returns the remaining and total bytes of the resync of node `name`.
///
/// `status` comes from that node itself, or from one of its peers.
fn progress(status: &Status, name: &str) -> Option<(u64, u64)> {
    let own = status.node == name;
    let mut peers = status.peers.iter().filter(|p| own || p.name == name);
    peers.find_map(|p| {
        let left = p.sync_left_bytes?;
        // The status has no total, so derive it from the percentage.
        let percent = p.sync_percent.unwrap_or(0.0).clamp(0.0, 99.9);
        Some((left, ((left as f64) / (1.0 - percent / 100.0)) as u64))
    })
}

/// Shows the progress of a node's resync until it is dropped.
pub struct Watcher {
    ends: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Watcher {
    /// Polls the `repld` of `node` for the resync of node `name`. Does nothing without a terminal.
    pub fn start(node: &Node, name: &str) -> Self {
        let ends = Arc::new(AtomicBool::new(false));
        let thread = std::io::stderr().is_terminal().then(|| {
            let (node, name, ends) = (node.clone(), name.to_owned(), Arc::clone(&ends));
            std::thread::spawn(move || watch(&node, &name, &ends))
        });
        Self { ends, thread }
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.ends.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // The thread checks the flag several times a second.
            let _ = thread.join();
        }
    }
}

fn watch(node: &Node, name: &str, ends: &AtomicBool) {
    let bar = bytes(0, name);
    let Ok(mut client) = Client::connect_to(node) else {
        return;
    };
    while !ends.load(Ordering::Relaxed) {
        if let Ok(Response::Status(status)) = client.request(&Request::Status)
            && let Some((left, total)) = progress(&status, name)
        {
            bar.set_length(total.max(left));
            bar.set_position(total.saturating_sub(left));
        }
        std::thread::sleep(Duration::from_millis(200));
    }
    bar.finish_and_clear();
}

#[cfg(test)]
mod tests;
