//! Saves the hardware addresses that the other hosts report.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use repl_cluster::admin::Status;
use repl_cluster::admin::facts::topics::HARDWARE;
use repl_cluster::admin::hardware::KnownHosts;
use repl_cluster::config::Node;
use repl_cluster::host::durable;

use crate::control::common::Context;
use crate::control::runtime;

#[derive(Debug)]
pub(super) struct Hardware {
    saved: RefCell<KnownHosts>,
    is_writing: Cell<bool>,
}

impl Hardware {
    pub(super) fn load(node: &Node) -> Rc<Self> {
        Rc::new(Self {
            saved: RefCell::new(KnownHosts::load(node)),
            is_writing: Cell::new(false),
        })
    }

    /// Writes the file if the reports add to it. The next call repeats a write that has failed.
    pub(super) fn note(self: &Rc<Self>, cx: &Rc<Context>, peers: &[&Status]) {
        let mut known = self.saved.borrow().clone();
        for peer in peers {
            if let Some(reported) = peer.fact(&HARDWARE) {
                known.note(&peer.node, &reported);
            }
        }
        if known == *self.saved.borrow() || self.is_writing.replace(true) {
            return;
        }
        let (file, bytes) = (KnownHosts::path(&cx.node()), serde_json::to_vec(&known));
        let write = move || durable::write_under_lock(&file, &bytes?);
        let (this, cx) = (Rc::clone(self), Rc::clone(cx));
        runtime::spawn(async move {
            // Other checks report a broken disk.
            if matches!(cx.worker.run(write).await, Ok(Ok(()))) {
                this.saved.replace(known);
            }
            this.is_writing.set(false);
        });
    }
}
