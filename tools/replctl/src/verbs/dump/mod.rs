//! `replctl dump`: prints a node's on-disk state, for diagnosing a `repld` that does not start.
//!
//! It uses the same decoders as `repld`, and writes nothing. Damage is reported with file and
//! offset, and the dump continues.

mod journal;
mod line;
mod meta;
mod sums;

use std::io;

use repl_base::Failure;
use repl_base::nodes::on_disk::{self, Disk, is_running};
use repl_base::ui::output::{Reader, print, to_json};
use repl_cluster::config::{Config, Node, NodeRole};
use replicator::io::DiskError;

use self::line::{Damage, Line};

/// The options of `replctl dump`: the parts to print, and the format.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Options {
    pub(crate) meta: bool,
    pub(crate) journal: bool,
    pub(crate) sums: bool,
    /// Whether the stores are read and compared with their checksums.
    pub(crate) verify: bool,
    pub(crate) json: bool,
}

/// Prints the on-disk state of `node`. If there is damage, fails with a message about the first.
pub(crate) fn dump(config: &Config, node: &Node, options: Options) -> Result<(), Failure> {
    if is_running(&node.data_dir) {
        eprintln!(
            "replctl: repld of {} is running: writes in progress may look like damage",
            node.name
        );
    }
    for (path, pid) in on_disk::writes_in_flight(config, node) {
        eprintln!(
            "replctl: process {pid} has exited, but its writes to {} are still in progress and \
             may look like damage",
            path.display()
        );
    }
    let mut out = Out::new(options.json);
    let mut shown = Out::new(options.json);
    shown.silent = !options.meta;
    let superblock = match Disk::open(&node.meta_path()) {
        Ok(mut disk) => meta::dump(&mut disk, &mut shown)?,
        Err(error) if options.meta => return Err(error),
        Err(error) => {
            // The journal can still be listed without metadata, in file order.
            eprintln!("replctl: {}", error.line());
            None
        }
    };
    out.damage = shown.damage;
    if options.journal && node.role == NodeRole::Data && !shown.is_closed {
        let mut disk = Disk::open(&node.journal_path())?;
        journal::dump(&mut disk, superblock.as_ref(), &mut out)?;
    }
    if options.sums && node.role == NodeRole::Data && !shown.is_closed && !out.is_closed {
        let mut disk = Disk::open(&node.sums_path())?;
        let tables = sums::dump(&mut disk, config, superblock.as_ref(), &mut out)?;
        if options.verify {
            let superblock = superblock.as_ref().ok_or_else(|| {
                failed!(
                    "the stores are not checked: without metadata it is unknown which records \
                     were applied"
                )
            })?;
            let mut journal = Disk::open(&node.journal_path())?;
            sums::verify(&tables, node, superblock, &mut journal, &mut out)?;
        }
    }
    match out.damage {
        None => Ok(()),
        Some((1, first)) => Err(failed!("damage: {first}")),
        Some((count, first)) => Err(failed!("damage in {count} places, first {first}")),
    }
}

/// Prints the output, and counts the damage that it reports.
#[derive(Default)]
pub(crate) struct Out {
    json: bool,
    /// Whether output is suppressed. Damage is still counted.
    silent: bool,
    /// Whether the reader has closed stdout.
    is_closed: bool,
    /// The number of damage reports, and the first of them.
    damage: Option<(usize, Damage)>,
}

impl Out {
    fn new(json: bool) -> Self {
        Self {
            json,
            ..Self::default()
        }
    }

    fn line(&mut self, line: Line) -> Result<(), Failure> {
        if let Line::Damage(damage) = &line {
            let (count, _) = self.damage.get_or_insert_with(|| (0, damage.clone()));
            *count += 1;
        }
        if self.silent || self.is_closed {
            return Ok(());
        }
        let text = if self.json {
            to_json(&line, false)?
        } else {
            line.to_string()
        };
        self.is_closed |= print(&(text + "\n"))? == Reader::Closed;
        Ok(())
    }

    fn file(&mut self, kind: &'static str, disk: &Disk) -> Result<(), Failure> {
        let (path, bytes) = (disk.path.display().to_string(), disk.bytes);
        self.line(Line::File { kind, path, bytes })
    }

    fn note(&mut self, text: impl Into<String>) -> Result<(), Failure> {
        self.line(Line::Note { text: text.into() })
    }

    fn damage(&mut self, path: &str, offset: u64, text: String) -> Result<(), Failure> {
        let path = path.to_owned();
        self.line(Line::Damage(Damage { path, offset, text }))
    }
}

/// Describes a read error.
fn describe_read_error(error: DiskError) -> String {
    match error {
        DiskError::Short | DiskError::Volume(_) => "unexpected end of file".to_owned(),
        DiskError::Os(number) => io::Error::from_raw_os_error(number).to_string(),
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::os::unix::fs::FileExt;

    use super::*;
    use repl_testing::{Site, assert_contains};

    const ALL: Options = Options {
        meta: true,
        journal: true,
        sums: true,
        verify: true,
        json: false,
    };

    /// Returns the error of a dump of a new node after `damage` to one of its files. The volume
    /// ends one block after a multiple of the read size.
    fn error_after(
        name: &str,
        options: Options,
        damage: impl FnOnce(&File) -> io::Result<()>,
    ) -> String {
        let mut site = Site::new("a");
        site.config.volumes[0].size_bytes += 4096;
        site.format();
        damage(&File::options().write(true).open(site.path(name)).unwrap()).unwrap();
        let result = dump(&site.config, site.node(), options);
        result.err().map(|error| error.line()).unwrap_or_default()
    }

    #[test]
    fn the_last_block_of_a_store_is_compared_on_request() {
        let last = |file: &File| file.write_all_at(b"x", 4 << 20);
        let text = error_after("a/db.img", ALL, last);
        assert!(
            text.starts_with("damage: ") && text.contains("at byte 4194304: block 1024: the data"),
            "{text}"
        );
        assert_eq!(
            error_after(
                "a/db.img",
                Options {
                    verify: false,
                    ..ALL
                },
                last
            ),
            ""
        );
    }

    #[test]
    fn a_short_store_is_unreadable_only_from_its_end() {
        let text = error_after("a/db.img", ALL, |file| file.set_len(1022 * 4096));
        assert_contains(&text, &["3 blocks from block 1022: cannot be read"]);
    }

    #[test]
    fn damaged_metadata_fails_a_dump_that_does_not_show_it() {
        let offset = replicator::meta::superblock::copy_offset(1);
        let text = error_after("a/meta", Options { meta: false, ..ALL }, |file| {
            file.write_all_at(&[0; 4096], offset)
        });
        assert_contains(&text, &["copy 1 of the superblock: all zeroes"]);
    }

    #[test]
    fn a_journal_that_lacks_one_block_is_truncated() {
        let text = error_after("a/journal", ALL, |file| file.set_len((16 << 20) - 4096));
        assert_contains(&text, &["at byte 16773120: the journal is truncated"]);
    }
}
