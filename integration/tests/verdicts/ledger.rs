//! Writes through each host's service whenever that host accepts writes, and checks the data.
//!
//! Each write has a block of its own. A host that has acknowledged a write must have every write
//! that any host acknowledged before that one began. Both a lost write and a second host that
//! commits break this rule.

use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use repl_cluster::nbd_client::{Client, ClientError, Options};
use tools::demo::oracle::Stamp;

use crate::machine::Machine;
use crate::{Outcome, trace};

const BLOCK_BYTES: usize = 4096;
/// The size of the volume. It lasts for over a quarter of an hour of writes.
pub(crate) const VOLUME_BYTES: usize = 16 << 20;
const PAUSE: Duration = Duration::from_millis(400);

#[derive(Clone, Default)]
pub(crate) struct Ledger(Arc<Mutex<Book>>);

#[derive(Default)]
struct Book {
    /// The number of writes that have begun, which is also the next block.
    begun: usize,
    /// The acknowledged writes, in the order of their answers.
    acknowledged: Vec<Write>,
    /// The newest write after which its host was known to have all earlier ones.
    checked: Option<Write>,
    /// A command has named the loss of the writes below this block.
    given_up: usize,
    /// The next write is followed by a read of all blocks.
    is_audit_due: bool,
    violation: Option<String>,
}

#[derive(Clone, Copy)]
struct Write {
    block: usize,
    host: &'static str,
}

/// A point in the order of the writes.
#[derive(Clone, Copy)]
pub(crate) struct Mark(usize);

impl Ledger {
    fn book(&self) -> MutexGuard<'_, Book> {
        self.0.lock().expect("no panic")
    }

    /// Starts to write through the service of `machine`.
    pub(crate) fn watch(&self, machine: &Machine) {
        let listener = UnixListener::bind(machine.path("/run/ledger.sock")).expect("a socket");
        let (ledger, host) = (self.clone(), machine.name);
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                // A refused or lost connection is no fault. The service connects again.
                let _ = ledger.write_through(stream.expect("a connection"), host);
            }
        });
    }

    fn write_through(&self, stream: UnixStream, host: &'static str) -> Result<(), ClientError> {
        let mut client = Client::negotiate(stream.into(), "data", &Options::default())?;
        let mut compared = 0;
        loop {
            let (block, earlier) = {
                let mut book = self.book();
                if std::mem::take(&mut book.is_audit_due) {
                    compared = 0;
                }
                book.begun += 1;
                (book.begun - 1, book.acknowledged[compared..].to_vec())
            };
            let mut data = [0; BLOCK_BYTES];
            stamp(block).fill(offset(block), &mut data);
            client.write_at(offset(block), &data, false)?;
            self.book().acknowledged.push(Write { block, host });
            for write in &earlier {
                client.read_at(offset(write.block), &mut data)?;
                if !stamp(write.block).matches(offset(write.block), &data) {
                    self.note_missing(*write, host);
                }
            }
            compared += earlier.len();
            let last = self.book().checked.replace(Write { block, host });
            if last.is_none_or(|last| last.host != host) {
                trace(format!("({host} acknowledges writes, from {block} on)"));
            }
            std::thread::sleep(PAUSE);
        }
    }

    fn note_missing(&self, write: Write, host: &str) {
        let mut book = self.book();
        if write.block >= book.given_up {
            book.violation.get_or_insert(format!(
                "{host} commits without write {}, which {} acknowledged, and no command named \
                 that loss",
                write.block, write.host
            ));
        }
    }

    /// Accepts the loss of all writes so far, because the next command names it.
    pub(crate) fn give_up(&self) {
        let mut book = self.book();
        book.given_up = book.begun;
    }

    /// Returns the present point, and has all earlier writes read again.
    pub(crate) fn mark(&self) -> Mark {
        let mut book = self.book();
        book.is_audit_due = true;
        Mark(book.begun)
    }

    /// Returns the host that acknowledged the newest write, if that write began after `mark`.
    pub(crate) fn writer_since(&self, mark: Mark) -> Option<&'static str> {
        let newest = self.book().checked.filter(|write| write.block >= mark.0);
        newest.map(|write| write.host)
    }

    /// Like [`Self::writer_since`], but does not wait until the earlier writes have been read. That
    /// can take many seconds on a busy machine.
    pub(crate) fn unchecked_writer_since(&self, mark: Mark) -> Option<&'static str> {
        let newest = *self.book().acknowledged.last()?;
        (newest.block >= mark.0).then_some(newest.host)
    }

    /// Fails if a write was lost, or two hosts have committed.
    pub(crate) fn check(&self) -> Outcome {
        self.book().violation.clone().map_or(Ok(()), Err)
    }
}

fn offset(block: usize) -> u64 {
    (block * BLOCK_BYTES) as u64
}

fn stamp(block: usize) -> Stamp {
    Stamp {
        stream: 1,
        counter: block as u64,
    }
}
