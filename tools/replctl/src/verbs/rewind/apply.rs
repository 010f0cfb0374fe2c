//! Writes the changes of the rewind file to the volumes, as an NBD client with the file's claims.

use std::collections::BTreeMap;
use std::time::Instant;

use repl_base::Failure;
use repl_base::ui::bar;
use repl_cluster::admin::lease::Lease;
use repl_cluster::nbd_client::claim::OpenError;
use repl_cluster::nbd_client::{Client, ClientError, ClientRequest, Options, Uri};

use super::file::{Change, FRAME_BYTES, Reader};
use super::site::{POLL, Site};

/// The most requests in flight for one volume.
const DEPTH: usize = 32;

/// Returns when every change is committed. A change that is written twice does no harm.
pub(super) fn write_all(site: &Site<'_>) -> Result<(), Failure> {
    let unreadable = |error| site.file_failure(error);
    let failed = |error| failed!("a write has failed: {error}");
    let (header, mut reader) = Reader::open(&site.names.ready).map_err(unreadable)?;
    // All claims are checked before the first write.
    let mut writers = BTreeMap::new();
    for volume in &header.volumes {
        writers.insert(volume.slot, VolumeWriter::connect(site, &volume.lease)?);
    }
    let bar = bar::bytes(
        site.names.ready.metadata().map_err(unreadable)?.len(),
        "writing",
    );
    while let Some(change) = reader.next_change().map_err(unreadable)? {
        let unknown = || unreadable(std::io::ErrorKind::InvalidData.into());
        let writer = writers.get_mut(&change.slot).ok_or_else(unknown)?;
        writer.submit(change).map_err(failed)?;
        bar.inc(FRAME_BYTES + change.data.map_or(0, |data| data.len() as u64));
    }
    writers
        .into_values()
        .try_for_each(VolumeWriter::close)
        .map_err(failed)?;
    bar.finish_and_clear();
    Ok(())
}

struct VolumeWriter {
    client: Client,
    in_flight: usize,
}

impl VolumeWriter {
    fn connect(site: &Site<'_>, lease: &Lease) -> Result<Self, Failure> {
        let uri = Uri::unix(&lease.export, site.node.nbd_socket());
        let options = Options {
            idle_timeout: Some(site.timeout),
            ..Options::default()
        };
        let deadline = Instant::now() + site.timeout;
        loop {
            let error = match Client::connect_with(&uri, &options) {
                Ok(client) => {
                    return Ok(Self {
                        client,
                        in_flight: 0,
                    });
                }
                Err(error) => error,
            };
            // A Primary refuses claims for a moment when the renewal of its own lease is late.
            let is_refusal = matches!(error, ClientError::Policy { .. });
            let error = OpenError::from(error);
            if !is_refusal || error.is_final() || Instant::now() >= deadline {
                bail!("{error}");
            }
            std::thread::sleep(POLL);
        }
    }

    fn submit(&mut self, change: Change<'_>) -> Result<(), ClientError> {
        self.drain_to(DEPTH - 1)?;
        let (offset, len, fua) = (change.offset, change.bytes, false);
        self.client.submit(&match change.data {
            Some(data) => ClientRequest::Write { offset, data, fua },
            None => ClientRequest::WriteZeroes {
                offset,
                len,
                fua,
                no_hole: false,
            },
        })?;
        self.in_flight += 1;
        Ok(())
    }

    fn drain_to(&mut self, depth: usize) -> Result<(), ClientError> {
        while self.in_flight > depth {
            self.client.wait()?.result.map_err(ClientError::Io)?;
            self.in_flight -= 1;
        }
        Ok(())
    }

    fn close(mut self) -> Result<(), ClientError> {
        self.drain_to(0)?;
        self.client.flush()?;
        self.client.disconnect().map(drop)
    }
}
