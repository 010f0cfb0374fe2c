//! This node's copy of the operator's orders. A change applies at once and is then written to
//! disk, so a slow or broken disk cannot keep a node from following an order.

use std::cell::{Cell, RefCell};
use std::io::{self, ErrorKind};
use std::rc::Rc;
use std::time::Duration;

use repl_cluster::host::{bounded, durable};
use repl_cluster::manager::admin::placement::{Orders, Storage};
use tokio::sync::Notify;

use crate::control::common::Context;

/// The pause after a failed write.
const RETRY: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Register {
    cx: Rc<Context>,
    orders: Cell<Orders>,
    storage: RefCell<Storage>,
    changed: Notify,
}

impl Register {
    pub(super) fn load(cx: &Rc<Context>) -> Self {
        let path = Orders::path(&cx.node());
        let read = bounded::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
        if let Err(error) = &read
            && error.kind() != ErrorKind::NotFound
        {
            tracing::warn!(
                "cannot read {}: {error}; the other hosts' copies decide whether maintenance is on \
                 or the service is stopped",
                path.display()
            );
        }
        Self {
            cx: Rc::clone(cx),
            orders: Cell::new(read.unwrap_or_default()),
            storage: RefCell::default(),
            changed: Notify::new(),
        }
    }

    pub(super) fn orders(&self) -> Orders {
        self.orders.get()
    }

    pub(super) fn storage(&self) -> Storage {
        self.storage.borrow().clone()
    }

    /// Adopts the switches that are newer in `other`, and records them in the history.
    pub(super) fn merge(&self, other: Orders, by: &str) {
        let new = self.orders().merged(other);
        let old = self.orders.replace(new);
        for (old, new, on, off) in [
            (
                old.maintenance,
                new.maintenance,
                "maintenance on",
                "maintenance off",
            ),
            (old.stopped, new.stopped, "service stop", "service start"),
        ] {
            if old != new {
                let command = if new.is_on { on } else { off };
                tracing::info!("an operator has run replctl {command}");
                self.cx.history.record_command(by, command, &Ok(()));
                self.storage.replace(Storage::Pending);
                self.changed.notify_one();
                self.cx.changes.announce();
            }
        }
    }

    /// Keeps the file up to date.
    pub(super) async fn run(self: Rc<Self>) {
        loop {
            while self.storage() == Storage::Durable {
                self.changed.notified().await;
            }
            let orders = self.orders();
            match self.write(orders).await {
                Ok(()) if orders == self.orders() => *self.storage.borrow_mut() = Storage::Durable,
                Ok(()) => {}
                Err(error) => {
                    let path = Orders::path(&self.cx.node());
                    let why = format!("cannot write {}: {error}", path.display());
                    if self.storage.replace(Storage::Failed(why.clone())) == Storage::Pending {
                        tracing::warn!("{why}");
                    }
                    tokio::time::sleep(RETRY).await;
                }
            }
        }
    }

    async fn write(&self, orders: Orders) -> io::Result<()> {
        let (path, bytes) = (Orders::path(&self.cx.node()), serde_json::to_vec(&orders)?);
        let job = move || durable::write_under_lock(&path, &bytes);
        self.cx.worker.run(job).await?
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::runtime;
    use crate::control::testing::{Bench, until};

    #[test]
    fn an_order_applies_despite_a_broken_file_and_is_stored_after_the_repair() {
        let bench = Bench::new(2);
        let path = Orders::path(&bench.cx.node());
        std::fs::create_dir_all(&path).unwrap();
        let register = Rc::new(Register::load(&bench.cx));
        let mut orders = register.orders();
        orders.stopped = orders.stopped.set(true, 7);
        bench.run(async {
            runtime::spawn(Rc::clone(&register).run());
            for copy in [orders, Orders::default(), orders] {
                register.merge(copy, "anna");
                assert_eq!(
                    (register.orders(), register.storage()),
                    (orders, Storage::Pending)
                );
            }
            until(|| matches!(register.storage(), Storage::Failed(_))).await;
            std::fs::remove_dir(&path).unwrap();
            until(|| register.storage() == Storage::Durable).await;
            assert_eq!(bench.recorded().await.len(), 1);
        });
        assert_eq!(Register::load(&bench.cx).orders(), orders);
    }
}
