//! The text of `docs/reference/messages.md`.
//!
//! `replctl` compiles the page into its `main`. Debug builds of this library lack it, so that an
//! edit of the page rebuilds no library.

use std::sync::OnceLock;

static TEXT: OnceLock<&str> = OnceLock::new();

/// Records the page that this program contains.
pub fn set_messages_page(text: &'static str) {
    TEXT.get_or_init(|| text);
}

pub(super) fn text() -> &'static str {
    TEXT.get_or_init(from_checkout)
}

#[cfg(not(debug_assertions))]
fn from_checkout() -> &'static str {
    include_str!("../../../../../docs/reference/messages.md")
}

#[cfg(debug_assertions)]
fn from_checkout() -> &'static str {
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../docs/reference/messages.md"
    );
    std::fs::read_to_string(path).map_or("", |text| text.leak())
}
