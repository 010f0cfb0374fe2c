//! Checks the thin pools below this node's journal, stores and undo file.

use nbd_server::config::{Config, Node};
use repl_base::ui::explain::Code;
use repl_volume::create::pools;

use super::{Line, fail, warning};

pub(super) fn check(config: &Config, node: &Node) -> impl Iterator<Item = Line> {
    let found = pools::findings(config, node);
    let refusal = found
        .refusal
        .map(|text| fail("space", Code::ThinPool, text));
    let warnings = found.warnings.into_iter();
    (refusal.into_iter()).chain(warnings.map(|text| warning("space", Code::ThinPool, text)))
}
