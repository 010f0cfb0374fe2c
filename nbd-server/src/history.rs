//! What happened to a node, over restarts: its events, one JSON object a line, in `DATA_DIR/events`. A full file becomes `events.old`, in
//! place of the one before, so both together have at most twice [`FILE_BYTES_MAX`]. What is written is not flushed: a power cut can take the
//! last seconds of it.

use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::SystemTime;

use crate::admin::{Event, timestamp};
use crate::config::Node;

/// The most bytes of a file.
pub const FILE_BYTES_MAX: u64 = 4 << 20;

/// Events that wait for a slow disk, at most.
const WAITING_MAX: usize = 1024;

/// Writes events down in a thread of its own, since a disk may hang.
#[derive(Debug)]
pub struct Writer(SyncSender<Event>);

impl Writer {
    /// Starts the thread. It ends with the writer.
    ///
    /// # Errors
    /// If there is no thread to be had.
    pub fn start(node: &Node) -> io::Result<Self> {
        let (sender, events) = sync_channel(WAITING_MAX);
        let path = node.events_file();
        let thread = std::thread::Builder::new().name("events".into());
        thread.spawn(move || write_all(&path, &events))?;
        Ok(Self(sender))
    }

    /// Keeps an event. Where the disk is so slow that too many wait it is lost.
    pub fn keep(&self, event: Event) {
        let _ = self.0.try_send(event);
    }
}

fn write_all(path: &Path, events: &Receiver<Event>) {
    let mut file = None;
    let mut is_told = false;
    while let Ok(event) = events.recv() {
        match write(path, &mut file, &event) {
            Ok(()) => is_told = false,
            Err(error) => {
                if !std::mem::replace(&mut is_told, true) {
                    tracing::warn!("{}: cannot save events: {error}", path.display());
                }
                file = None;
            }
        }
    }
}

/// Adds an event from outside of `repld`, which may run meanwhile: it is one write at the end of the file. A full file is left to `repld`,
/// which has it open.
///
/// # Errors
/// If it can not be written.
pub fn add(node: &Node, event: &Event) -> io::Result<()> {
    // The last line may have been cut off.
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
            // The last line may have been cut off.
            let mut file = open(path)?;
            file.write_all(b"\n")?;
            file
        }
    };
    if out.metadata()?.len() + line.len() as u64 > FILE_BYTES_MAX {
        std::fs::rename(path, older(path))?;
        out = open(path)?;
    }
    out.write_all(&line)?;
    *file = Some(out);
    Ok(())
}

fn older(path: &Path) -> PathBuf {
    path.with_extension("old")
}

/// The events of a node since a time, in their order. The node need not run.
///
/// # Errors
/// If they can not be read.
pub fn read_since(node: &Node, since: SystemTime) -> io::Result<Vec<Event>> {
    let (path, since) = (node.events_file(), timestamp(since));
    let mut events = Vec::new();
    for path in [older(&path), path] {
        let file = match File::open(&path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(error),
        };
        for line in BufReader::new(file).split(b'\n') {
            // A line that is no event was cut off.
            if let Ok(event) = serde_json::from_slice::<Event>(&line?)
                && event.time >= since
            {
                events.push(event);
            }
        }
    }
    Ok(events)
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
        for path in [older(&path), path] {
            assert!(std::fs::metadata(path).unwrap().len() <= FILE_BYTES_MAX);
        }
    }
}
