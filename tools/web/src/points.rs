//! Polls the undo points of every node while a browser shows the page. The status has a connection
//! of its own, so a slow undo file does not delay it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use repl_cluster::admin::points::Offer;
use repl_cluster::admin::undo::UndoState;
use repl_volume::undo::others;

use super::board::Board;

/// The pause between checks whether a request is due.
const CHECK_EVERY: Duration = Duration::from_millis(500);
/// The pause between requests. A busy node reads its tables of points for each one.
const EVERY: Duration = Duration::from_secs(10);

/// Polls one node's points while its status says that it has an undo file. Never returns.
pub(super) async fn follow(board: Arc<Board>, node: usize) {
    let mut due = Instant::now();
    loop {
        board.is_wanted().await;
        let info = board.info(node);
        let state = info
            .disk
            .and_then(|disk| Some(disk.ok()?.undo.as_ref()?.state));
        if state.is_none_or(|state| state == UndoState::Off) {
            board.note(node, |info| info.points = None);
        } else if info.points.is_none() || Instant::now() >= due {
            let asked = Arc::clone(&board);
            let ask = move || others::offer(&asked.config, asked.node(), &asked.config.nodes[node]);
            let answer = tokio::task::spawn_blocking(ask).await;
            let answer = answer.unwrap_or_else(|error| Err(error.to_string().into()));
            let offer = answer.unwrap_or_else(|silence| Offer::Unknown {
                reason: silence.why,
            });
            board.note(node, |info| info.points = Some(offer));
            due = Instant::now() + EVERY;
        }
        tokio::time::sleep(CHECK_EVERY).await;
    }
}
