//! Closes files on another thread. The last close of a device flushes it, that of a removed file frees
//! its blocks, and FUSE asks its server. The data thread must wait for none of that (P7).

use std::os::fd::OwnedFd;
use std::rc::Rc;

use crate::reactor::file::DirectFile;

/// The files that are no longer in use, but may have operations in flight.
#[derive(Debug, Default)]
pub(super) struct Closer(Vec<Rc<OwnedFd>>);

impl Closer {
    pub(super) fn close(&mut self, files: impl IntoIterator<Item = DirectFile>) {
        self.0.extend(files.into_iter().map(|file| file.fd));
        self.poll();
    }

    /// Closes the files whose last operation has ended.
    #[inline]
    pub(super) fn poll(&mut self) {
        while let Some(index) = self.0.iter().position(|file| Rc::strong_count(file) == 1) {
            let file = Rc::into_inner(self.0.swap_remove(index));
            // If the host allows no more threads, this one closes the file.
            let thread = std::thread::Builder::new().name("close".into());
            let _ = thread.spawn(move || drop(file));
        }
    }
}
