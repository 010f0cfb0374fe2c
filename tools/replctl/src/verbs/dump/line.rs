//! The output of `dump`. Each item is printed as text, or as a JSON object tagged with `what`.

use std::fmt;

use repl_base::ui::when::Clock;
use repl_cluster::config::size;
use replicator::meta::bookmark::UnixMs;
use serde::Serialize;

/// One item of the output.
#[derive(Clone, Debug, Serialize)]
#[serde(tag = "what", rename_all = "kebab-case")]
pub(super) enum Line {
    /// The heading for a file.
    File {
        /// One of `metadata`, `journal`, `checksums` and `store`.
        kind: &'static str,
        path: String,
        bytes: u64,
    },
    /// The state of one copy of the superblock.
    Copy {
        copy: usize,
        offset: u64,
        version: Option<u64>,
        state: String,
    },
    /// The contents of the chosen superblock.
    Superblock(Box<Superblock>),
    /// The journal's label.
    Label { state: String },
    /// A batch of the log.
    Batch(Batch),
    /// The end of the log, and the reason for it.
    End {
        offset: u64,
        after: String,
        row: char,
        found: &'static str,
        meaning: &'static str,
    },
    /// The state of one volume's checksums.
    Checksums(Checksums),
    /// The result of comparing a store with its checksums.
    Verified(Verified),
    /// A remark that does not indicate damage.
    Note { text: String },
    /// Damaged or unreadable data.
    Damage(Damage),
}

/// The contents of the chosen superblock.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Superblock {
    pub(super) version: u64,
    pub(super) resource: String,
    pub(super) node: String,
    pub(super) uuid: String,
    pub(super) history: String,
    pub(super) incarnation: String,
    pub(super) promised: u64,
    pub(super) promised_to: String,
    pub(super) acked: String,
    pub(super) committed: u64,
    pub(super) applied: String,
    pub(super) applied_offset: Option<u64>,
    pub(super) damaged_until: Option<String>,
    /// The names of the fenced nodes, to which this node promises no epoch.
    pub(super) fenced: Vec<String>,
    /// The write leases that had not ended at the last applied record.
    pub(super) write_leases: Vec<WriteLease>,
    pub(super) reservation: Option<Reservation>,
    pub(super) resync: Option<Resync>,
    /// Whether the undo file has followed every change of the stores.
    pub(super) undo: bool,
    pub(super) lease_ms: u32,
    pub(super) journal_bytes: u64,
    pub(super) volumes: Vec<Volume>,
    pub(super) config: Option<Config>,
    pub(super) epochs: Vec<String>,
}

#[derive(Clone, Debug, Serialize)]
pub(super) struct WriteLease {
    pub(super) volume: String,
    pub(super) number: u32,
    /// `None` if the owner is no longer a node of the resource.
    pub(super) owner: Option<String>,
    /// Whether the lease belongs to an early start that is not committed yet.
    pub(super) provisional: bool,
    /// Whether the lease belongs to an unfinished rewind.
    pub(super) rewinding: bool,
}

/// The reservation for a restart that this node has granted.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Reservation {
    /// `None` if that node is no longer part of the resource.
    pub(super) node: Option<String>,
    pub(super) duration_ms: u32,
}

/// An unfinished resync.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Resync {
    /// The last record that the staged data includes.
    pub(super) staged: String,
    pub(super) committed: u64,
    /// Whether the stage is complete and is being merged into the stores.
    pub(super) merging: bool,
}

#[derive(Clone, Debug, Serialize)]
pub(super) struct Volume {
    pub(super) name: String,
    pub(super) bytes: u64,
}

#[derive(Clone, Debug, Serialize)]
pub(super) struct Config {
    pub(super) version: u64,
    pub(super) record: String,
    pub(super) nodes: Vec<Standing>,
}

#[derive(Clone, Debug, Serialize)]
pub(super) struct Standing {
    pub(super) name: String,
    pub(super) incarnation: String,
    pub(super) voter: bool,
    pub(super) member: bool,
    pub(super) joining: bool,
    pub(super) stopped: bool,
}

/// A batch of the log.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Batch {
    pub(super) offset: u64,
    pub(super) bytes: u64,
    pub(super) epoch: u64,
    pub(super) first: u64,
    pub(super) last: u64,
    pub(super) committed: u64,
    /// Whether the batch has been applied to the stores.
    pub(super) applied: bool,
    pub(super) records: Vec<Record>,
    /// The Primary's time of day. Versions without undo write none.
    pub(super) time_ms: Option<u64>,
    /// The name, if the batch holds a bookmark.
    pub(super) mark: Option<String>,
}

/// One record of a batch.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Record {
    pub(super) kind: &'static str,
    pub(super) volume: Option<String>,
    pub(super) offset: u64,
    pub(super) bytes: u64,
}

/// The state of one volume's checksums.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Checksums {
    /// The checksum table: `stores`, or `staged` for the data of a resync.
    pub(super) table: &'static str,
    pub(super) volume: String,
    pub(super) pages: usize,
    /// The number of pages that were written and are readable.
    pub(super) whole: u32,
    /// The number of pages of which one of the two copies is damaged.
    pub(super) torn: u32,
    pub(super) lost: u32,
    pub(super) groups: u64,
    pub(super) groups_never_written: u64,
    /// The newest record that changed a group.
    pub(super) newest: u64,
}

/// The result of comparing a store with its checksums.
#[derive(Clone, Debug, Serialize, Default)]
pub(super) struct Verified {
    pub(super) volume: String,
    pub(super) blocks: u64,
    pub(super) same: u64,
    /// The number of blocks with newer contents in the journal or the stage.
    pub(super) skipped: u64,
    /// The number of blocks without a checksum.
    pub(super) unknown: u64,
    pub(super) differ: u64,
    pub(super) unreadable: u64,
}

/// The location and description of damaged or unreadable data.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Damage {
    pub(super) path: String,
    pub(super) offset: u64,
    pub(super) text: String,
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at byte {}: {}", self.path, self.offset, self.text)
    }
}

impl fmt::Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.kind)?;
        if let Some(volume) = &self.volume {
            write!(f, " {volume} {}+{}", self.offset, self.bytes)?;
        }
        Ok(())
    }
}

impl fmt::Display for Superblock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named = |text: &str| if text.is_empty() { "nobody" } else { text }.to_owned();
        writeln!(f, "  superblock   version {}", self.version)?;
        writeln!(f, "  resource     {}, node {}", self.resource, self.node)?;
        writeln!(f, "  uuid         {}", self.uuid)?;
        writeln!(f, "  history      {}", self.history)?;
        writeln!(f, "  incarnation  {}", self.incarnation)?;
        writeln!(
            f,
            "  promised     epoch {} to {}",
            self.promised,
            named(&self.promised_to)
        )?;
        writeln!(f, "  acknowledged {}", self.acked)?;
        writeln!(f, "  committed    {}", self.committed)?;
        write!(f, "  applied      {}", self.applied)?;
        if let Some(offset) = self.applied_offset {
            write!(f, "; the log continues at byte {offset} of the journal")?;
        }
        writeln!(f)?;
        if let Some(until) = &self.damaged_until {
            writeln!(
                f,
                "  DAMAGED      does not count until its log reaches {until}"
            )?;
        }
        if !self.fenced.is_empty() {
            writeln!(f, "  fenced       {}", self.fenced.join(", "))?;
        }
        let known = |name: &Option<String>| name.clone().unwrap_or("a removed node".into());
        for lease in &self.write_leases {
            let (number, volume, owner) = (lease.number, &lease.volume, known(&lease.owner));
            let state = if lease.provisional {
                ", provisional"
            } else if lease.rewinding {
                ", rewinding"
            } else {
                ""
            };
            writeln!(f, "  write lease  {number} on {volume}, of {owner}{state}")?;
        }
        if let Some(Reservation { node, duration_ms }) = &self.reservation {
            let node = known(node);
            writeln!(f, "  reservation  {duration_ms} ms for a restart of {node}")?;
        }
        if let Some(resync) = &self.resync {
            let state = if resync.merging {
                "complete, being applied to the stores"
            } else {
                "incomplete"
            };
            writeln!(
                f,
                "  resync       staged through {}, committed through {}: {state}",
                resync.staged, resync.committed
            )?;
        }
        if self.undo {
            writeln!(f, "  undo         the undo file follows the stores")?;
        }
        writeln!(f, "  lease        {} ms", self.lease_ms)?;
        for volume in &self.volumes {
            writeln!(
                f,
                "  volume       {} {}",
                volume.name,
                size::text(volume.bytes)
            )?;
        }
        match &self.config {
            None => writeln!(
                f,
                "  config       none: this node has not taken part in a promotion"
            )?,
            Some(config) => {
                writeln!(
                    f,
                    "  config       version {}, of record {}",
                    config.version, config.record
                )?;
                for node in &config.nodes {
                    let role = match (node.voter, node.member) {
                        (true, true) => "voter and member",
                        (true, false) => "voter",
                        (false, true) => "member",
                        (false, false) if node.joining => "joining",
                        (false, false) if node.stopped => "dropped after confirm-stopped",
                        (false, false) => "neither voter nor member",
                    };
                    writeln!(f, "    {} {} ({role})", node.name, node.incarnation)?;
                }
            }
        }
        write!(f, "  epochs       {}", self.epochs.join(", "))
    }
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File { kind, path, bytes } => write!(f, "{kind} {path} ({bytes} bytes)"),
            Self::Copy {
                copy,
                offset,
                version,
                state,
            } => {
                write!(f, "  copy {copy} at byte {offset:<7} {state}")?;
                match version {
                    Some(version) => write!(f, ", version {version}"),
                    None => Ok(()),
                }
            }
            Self::Superblock(superblock) => superblock.fmt(f),
            Self::Label { state } => write!(f, "  label at byte 0: {state}"),
            Self::Batch(batch) => {
                let end = if batch.first == batch.last {
                    String::new()
                } else {
                    format!("..{}", batch.last)
                };
                let records: Vec<_> = batch.records.iter().map(ToString::to_string).collect();
                let mark = batch.mark.iter().map(|name| format!(" {name:?}"));
                let time = batch
                    .time_ms
                    .map(|ms| format!(" at {}", Clock::system().exact(UnixMs(ms))));
                let labels: String = mark.chain(time).collect();
                write!(
                    f,
                    "  {:>12} {}.{}{end} {}{labels}{}",
                    batch.offset,
                    batch.epoch,
                    batch.first,
                    records.join(", "),
                    if batch.applied { "" } else { " (not applied)" }
                )
            }
            Self::End {
                offset,
                after,
                row,
                found,
                meaning,
            } => write!(
                f,
                "  {offset:>12} the log ends after {after}: {found}; {meaning} (row {row})"
            ),
            Self::Checksums(sums) => write!(
                f,
                "  {} {}: {} of {} pages written, {} torn, {} lost; {} of {} groups never written; newest record {}",
                sums.table,
                sums.volume,
                sums.whole,
                sums.pages,
                sums.torn,
                sums.lost,
                sums.groups_never_written,
                sums.groups,
                sums.newest
            ),
            Self::Verified(verified) => write!(
                f,
                "  {}: {} of {} blocks match their checksums, {} differ, {} cannot be read; {} \
                 were skipped (newer in the journal or a resync); {} have no checksum",
                verified.volume,
                verified.same,
                verified.blocks,
                verified.differ,
                verified.unreadable,
                verified.skipped,
                verified.unknown
            ),
            Self::Note { text } => write!(f, "  {text}"),
            Self::Damage(damage) => write!(f, "  DAMAGE {damage}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_shows_a_range_only_for_several_records_and_marks_unapplied_ones() {
        let record = |kind, volume: Option<&str>| Record {
            kind,
            volume: volume.map(Into::into),
            offset: 8192,
            bytes: 4096,
        };
        let records = vec![record("epoch", None), record("write", Some("db"))];
        for (last, applied, text) in [
            (5, true, "4096 3.5 epoch, write db 8192+4096"),
            (
                6,
                false,
                "4096 3.5..6 epoch, write db 8192+4096 (not applied)",
            ),
        ] {
            let batch = Batch {
                time_ms: None,
                mark: None,
                offset: 4096,
                bytes: 0,
                epoch: 3,
                first: 5,
                last,
                committed: 0,
                applied,
                records: records.clone(),
            };
            assert_eq!(Line::Batch(batch).to_string().trim(), text);
        }
    }
}
