//! The event history of a node, which survives restarts: one JSON object per line in
//! `DATA_DIR/events`.
//!
//! A full file replaces `events.old`, so the two together hold at most twice [`FILE_BYTES_MAX`].
//! Writes are not flushed, and a power cut can lose the last seconds.

use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::SystemTime;

use crate::admin::{Event, HistoryPart, LINE_BYTES_MAX, timestamp};
use crate::config::Node;
use crate::host::threads::spawn;

/// The maximum size of one history file.
pub const FILE_BYTES_MAX: u64 = 4 << 20;

/// The most of a file that one [`HistoryPart`] covers, so that it fits a line of the admin protocol.
const PART_BYTES: usize = LINE_BYTES_MAX / 4 * 3;

/// The maximum number of events that wait for a slow disk.
const WAITING_MAX: usize = 1024;

/// Appends events to the history from its own thread, because the disk may hang.
#[derive(Debug)]
pub struct Writer(SyncSender<Event>);

impl Writer {
    /// Starts the thread, which ends when the writer is dropped.
    ///
    /// # Errors
    /// Fails if the thread cannot be started.
    pub fn start(node: &Node) -> io::Result<Self> {
        let (sender, events) = sync_channel(WAITING_MAX);
        let path = node.events_file();
        spawn("events", move || write_all(&path, &events))?;
        Ok(Self(sender))
    }

    /// Queues an event. The event is lost if the queue is full.
    pub fn keep(&self, event: Event) {
        let _ = self.0.try_send(event);
    }
}

fn write_all(path: &Path, events: &Receiver<Event>) {
    let mut file = None;
    let mut has_warned = false;
    while let Ok(event) = events.recv() {
        match write(path, &mut file, &event) {
            Ok(()) => has_warned = false,
            Err(error) => {
                if !std::mem::replace(&mut has_warned, true) {
                    tracing::warn!("{}: cannot save events: {error}", path.display());
                }
                file = None;
            }
        }
    }
}

/// Appends an event from a program other than `repld`.
///
/// This is one write at the end of the file, so `repld` may run at the same time. A full file is
/// not rotated, because `repld` has it open.
///
/// # Errors
/// Fails if the file cannot be opened or written.
pub fn add(node: &Node, event: &Event) -> io::Result<()> {
    // Start a new line, in case a crash truncated the last one.
    let mut line = b"\n".to_vec();
    serde_json::to_writer(&mut line, event)?;
    line.push(b'\n');
    open(&node.events_file())?.write_all(&line)
}

fn open(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.append(true).create(true).mode(0o600).open(path)
}

fn write(path: &Path, file: &mut Option<File>, event: &Event) -> io::Result<()> {
    let mut line = serde_json::to_vec(event)?;
    line.push(b'\n');
    let mut out = match file.take() {
        Some(file) => file,
        None => {
            // Start a new line, in case a crash truncated the last one.
            let mut file = open(path)?;
            file.write_all(b"\n")?;
            file
        }
    };
    if out.metadata()?.len() + line.len() as u64 > FILE_BYTES_MAX {
        std::fs::rename(path, rotated_path(path))?;
        out = open(path)?;
    }
    out.write_all(&line)?;
    *file = Some(out);
    Ok(())
}

fn rotated_path(path: &Path) -> PathBuf {
    path.with_extension("old")
}

/// Returns a node's events from `since` on, oldest first. The node need not run.
///
/// # Errors
/// Fails if a history file exists but cannot be read.
pub fn read_since(node: &Node, since: SystemTime) -> io::Result<Vec<Event>> {
    let (path, since) = (node.events_file(), timestamp(since));
    let mut events = Vec::new();
    for path in [rotated_path(&path), path] {
        let file = match File::open(&path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(error),
        };
        for line in BufReader::new(file).split(b'\n') {
            // Skip lines that do not parse: they are empty, or a crash truncated them.
            if let Ok(event) = serde_json::from_slice::<Event>(&line?)
                && event.time >= since
            {
                events.push(event);
            }
        }
    }
    Ok(events)
}

/// Returns the events that begin at an offset in one of the two files.
///
/// # Errors
/// Fails if the file exists but cannot be read.
pub fn read_part(node: &Node, is_rotated: bool, offset_bytes: u64) -> io::Result<HistoryPart> {
    let path = node.events_file();
    let mut file = match File::open(if is_rotated {
        rotated_path(&path)
    } else {
        path
    }) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(HistoryPart::default()),
        opened => opened?,
    };
    let mut bytes = Vec::new();
    file.seek(SeekFrom::Start(offset_bytes))?;
    file.take(PART_BYTES as u64).read_to_end(&mut bytes)?;
    let has_more = bytes.len() == PART_BYTES;
    // The next part has the line that this one has cut. A line longer than a part is skipped.
    if let Some(end) = bytes.iter().rposition(|byte| has_more && *byte == b'\n') {
        bytes.truncate(end + 1);
    }
    let lines = bytes.split(|byte| *byte == b'\n');
    Ok(HistoryPart {
        events: lines
            .filter_map(|line| serde_json::from_slice(line).ok())
            .collect(),
        next_bytes: has_more.then(|| offset_bytes + bytes.len() as u64),
    })
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;
    use crate::admin::{EventKind, EventObject};
    use crate::config::Config;

    fn event(second: u64, text: &str) -> Event {
        Event {
            time: timestamp(UNIX_EPOCH + Duration::from_secs(second)),
            kind: EventKind::Change,
            what: EventObject::Resource,
            name: "pbx".into(),
            changes: [("role".to_owned(), text.into())].into(),
        }
    }

    fn node(dir: &Path) -> Node {
        let dir = dir.display();
        let text = format!(
            "resource = \"pbx\"\n[[node]]\nname = \"a\"\naddress = \"127.0.0.1:7001\"\ndata_dir = \"{dir}\"\nrun_dir = \"{dir}\"\n\
             [[volume]]\nname = \"db\"\nsize = \"64MiB\"\n[journal]\nsize = \"64MiB\"\n"
        );
        Config::parse(Path::new("pbx.toml"), &text).unwrap().nodes[0].clone()
    }

    #[test]
    fn the_parts_of_a_file_have_each_event_once_and_each_fits_a_line() {
        let dir = tempfile::tempdir().unwrap();
        let node = node(dir.path());
        assert_eq!(read_part(&node, true, 0).unwrap(), HistoryPart::default());
        let all = Vec::from_iter((0..300).map(|second| event(second, &"\u{fc}\"".repeat(200))));
        for (index, one) in all.iter().enumerate() {
            add(&node, one).unwrap();
            if index == 100 {
                add(&node, &event(0, &"x".repeat(3 * PART_BYTES))).unwrap();
            }
        }
        let (mut read, mut next) = (Vec::new(), Some(0));
        while let Some(offset_bytes) = next {
            let part = read_part(&node, false, offset_bytes).unwrap();
            assert!(crate::admin::to_line(&part).is_some());
            read.extend(part.events);
            next = part.next_bytes;
        }
        assert_eq!(read, all);
    }

    #[test]
    fn events_outlive_restarts_and_torn_lines_and_have_a_bound() {
        let dir = tempfile::tempdir().unwrap();
        let node = node(dir.path());
        let path = node.events_file();
        let second = |n| UNIX_EPOCH + Duration::from_secs(n);
        assert_eq!(read_since(&node, second(0)).unwrap(), []);
        write(&path, &mut None, &event(10, "Primary")).unwrap();
        let mut torn = OpenOptions::new().append(true).open(&path).unwrap();
        torn.write_all(b"{\"time\": \"2026").unwrap();
        let mut file = None;
        write(&path, &mut file, &event(20, "Secondary")).unwrap();
        let both = [event(10, "Primary"), event(20, "Secondary")];
        assert_eq!(read_since(&node, second(0)).unwrap(), both);
        assert_eq!(read_since(&node, second(11)).unwrap(), both[1..]);

        let others = event(21, "from outside");
        add(&node, &others).unwrap();
        write(&path, &mut file, &event(22, "Primary")).unwrap();
        let last = [others, event(22, "Primary")];
        assert_eq!(read_since(&node, second(21)).unwrap(), last);

        let long = "x".repeat(64 << 10);
        for second in 100..300 {
            write(&path, &mut file, &event(second, &long)).unwrap();
        }
        let kept = read_since(&node, second(0)).unwrap();
        assert_eq!(kept.last(), Some(&event(299, &long)));
        assert!(kept.len() >= 64, "{}", kept.len());
        for path in [rotated_path(&path), path] {
            assert!(std::fs::metadata(path).unwrap().len() <= FILE_BYTES_MAX);
        }
    }
}
