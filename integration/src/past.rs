//! Gives a running cluster a past, because a new one hides each cost that grows with use.
//!
//! [`age`] uses only `replctl` and the volume, so it also works with a released version. Scripts
//! call it through the program `age`.

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use nix::fcntl::posix_fallocate;
use nix::sys::statvfs::statvfs;
use repl_cluster::nbd_client::{Client, ClientError, ClientRequest, Options, Uri};
use serde_json::Value;
use tempfile::NamedTempFile;
use tools::cluster::Cluster;

use crate::{MIB, Rng};

const BLOCK_BYTES: u64 = 4096;
/// The part of a volume that one page of checksums covers.
const PAGE_BYTES: u64 = 896 * BLOCK_BYTES;
const TRIM_BYTES_MAX: u64 = 1 << 30;
/// The most requests in flight.
const DEPTH: usize = 32;
/// The time limit for one request, and for the write-back of one step. A guest is slow.
const TIMEOUT: Duration = Duration::from_secs(600);
const POLL: Duration = Duration::from_millis(100);

/// Why a cluster could not be aged.
#[derive(Debug, thiserror::Error)]
pub enum AgeError {
    /// A request to the export failed.
    #[error("the volume: {0}")]
    Export(#[from] ClientError),
    /// An operation on the mounted file system failed.
    #[error("the volume's file system: {0}")]
    File(#[from] io::Error),
    /// A program failed. The fields are its command line and its message.
    #[error("{0}: {1}")]
    Program(String, String),
    /// The cluster has not reached the wanted state.
    #[error("the cluster is not aged, because {0}")]
    Young(String),
}

/// The command `replctl`, with the options that select the Primary.
#[derive(Clone, Debug)]
pub struct Replctl(pub Vec<OsString>);

impl Replctl {
    /// Returns the command for a node of a cluster on loopback.
    #[must_use]
    pub fn of(cluster: &Cluster, node: usize) -> Self {
        Self(vec![
            cluster.programs().replctl.clone().into(),
            "--config".into(),
            cluster.config().into(),
            "--node".into(),
            cluster.name(node).into(),
        ])
    }

    fn command(&self, verb: &[&str]) -> Command {
        let mut command = Command::new(&self.0[0]);
        command.args(&self.0[1..]).args(verb);
        command
    }

    /// Returns the state of each data node, or the reason why one is unknown.
    fn data_nodes(&self) -> Result<Result<Vec<Node>, String>, AgeError> {
        // The exit code is the verdict, which does not matter here.
        let mut command = self.command(&["status", "--all", "--json"]);
        let output = command.output().map_err(|e| failure(&command, &e))?;
        let all: Value = serde_json::from_slice(&output.stdout)
            .map_err(|_| failure(&command, &String::from_utf8_lossy(&output.stderr)))?;
        let replies = all["nodes"].as_array().into_iter().flatten();
        Ok(replies
            .filter(|reply| reply["status"]["role"] != "Witness")
            .map(|reply| Node::of(&reply["status"]).ok_or_else(|| format!("of the reply {reply}")))
            .collect())
    }

    /// Waits until each data node has written all committed records to its stores.
    fn await_write_back(&self) -> Result<Vec<Node>, AgeError> {
        let (began, mut goal) = (Instant::now(), None);
        loop {
            let why = match self.data_nodes()? {
                Ok(nodes) => {
                    // A service may go on writing, so the goal is fixed at the first look.
                    goal = goal.or(nodes.iter().map(|node| node.committed).max());
                    match nodes.iter().find(|node| Some(node.applied) < goal) {
                        Some(node) => format!("{} stays behind", node.name),
                        None => return Ok(nodes),
                    }
                }
                Err(why) => why,
            };
            if began.elapsed() > TIMEOUT {
                return Err(AgeError::Young(why));
            }
            std::thread::sleep(POLL);
        }
    }
}

fn failure(command: &Command, message: &dyn ToString) -> AgeError {
    AgeError::Program(format!("{command:?}"), message.to_string())
}

fn run(command: &mut Command) -> Result<(), AgeError> {
    let output = command.output().map_err(|e| failure(command, &e))?;
    match output.status.success() {
        true => Ok(()),
        false => Err(failure(command, &String::from_utf8_lossy(&output.stderr))),
    }
}

/// The facts about one data node that show its age.
struct Node {
    name: String,
    committed: u64,
    applied: u64,
    journal_bytes: u64,
    /// Empty without an undo file.
    rings: Vec<Ring>,
}

struct Ring {
    is_hourly: bool,
    bytes: u64,
    /// Whether the ring has dropped old points for lack of room, and has newer ones.
    is_full: bool,
}

impl Node {
    fn of(status: &Value) -> Option<Self> {
        let ring = |ring: &Value| {
            let bytes = ring["size"].as_u64()?;
            Some(Ring {
                is_hourly: ring["name"] == "hourly",
                bytes,
                is_full: ring["written"].as_u64()? > bytes && ring["points"].as_u64()? > 0,
            })
        };
        let undo = &status["undo"];
        let has_rings = match undo["state"].as_str() {
            None | Some("off") => false,
            Some("saving") => true,
            Some(_) => return None,
        };
        let rings = undo["rings"].as_array().filter(|_| has_rings);
        let rings = rings.into_iter().flatten().map(ring);
        Some(Self {
            name: status["node"].as_str()?.to_owned(),
            committed: status["seq"]["committed"].as_u64()?,
            applied: status["seq"]["applied"].as_u64()?,
            journal_bytes: status["limits"]["journal"]["size"].as_u64()?,
            rings: rings.collect::<Option<_>>()?,
        })
    }
}

enum Access {
    Export(Box<Client>),
    /// A file that takes half of the free space, and the mount point of its file system.
    File(NamedTempFile, PathBuf),
}

/// The part of a volume that may be destroyed.
pub struct Scratch {
    access: Access,
    bytes: u64,
    rng: Rng,
}

impl Scratch {
    /// Uses a whole volume, whose contents are lost.
    pub fn export(uri: &Uri) -> Result<Self, AgeError> {
        let options = Options {
            idle_timeout: Some(TIMEOUT),
            ..Options::default()
        };
        let client = Client::connect_with(uri, &options)?;
        let bytes = client.size();
        Ok(Self::new(Access::Export(Box::new(client)), bytes))
    }

    /// Uses the free space of a mounted volume. Its files stay.
    pub fn free_space(mount_point: &Path) -> Result<Self, AgeError> {
        let found = statvfs(mount_point).map_err(io::Error::from)?;
        let bytes = found.blocks_available() * found.fragment_size() / 2 / MIB * MIB;
        let file = NamedTempFile::new_in(mount_point)?;
        Ok(Self::new(Access::File(file, mount_point.into()), bytes))
    }

    fn new(access: Access, bytes: u64) -> Self {
        let rng = Rng::new(crate::test_seed());
        Self { access, bytes, rng }
    }

    /// Lets later writes differ from those of another value with the same volume.
    #[must_use]
    pub fn with_seed(self, seed: u64) -> Self {
        let rng = Rng::from_numbers(&[crate::test_seed(), seed]);
        Self { rng, ..self }
    }

    fn trim(&mut self) -> Result<(), AgeError> {
        match &mut self.access {
            Access::Export(client) => {
                for offset in (0..self.bytes).step_by(TRIM_BYTES_MAX as usize) {
                    let bytes = (self.bytes - offset).min(TRIM_BYTES_MAX);
                    client.trim(offset, bytes as u32, false)?;
                }
            }
            Access::File(file, mount_point) => {
                run(Command::new("fstrim").arg(mount_point))?;
                // The file keeps its blocks from now on, so that each write replaces old data.
                posix_fallocate(file.as_file(), 0, self.bytes.cast_signed())
                    .map_err(io::Error::from)?;
            }
        }
        Ok(())
    }

    /// Writes new data durably to `count` pieces, which are spread evenly. Calls with the same
    /// arguments write to the same blocks.
    pub fn overwrite(&mut self, count: u64, piece_bytes: u64) -> Result<(), AgeError> {
        let stride = self.bytes / count / BLOCK_BYTES * BLOCK_BYTES;
        assert!(piece_bytes <= stride, "the pieces fit");
        let offsets = (0..count).map(|piece| piece * stride);
        let mut data = vec![0; piece_bytes as usize];
        self.rng.fill(&mut data);
        match &mut self.access {
            Access::Export(client) => Ok(write_export(client, offsets, &data)?),
            Access::File(file, _) => Ok(write_file(file.as_file(), offsets, &data)?),
        }
    }
}

fn write_export(
    client: &mut Client,
    offsets: impl Iterator<Item = u64>,
    data: &[u8],
) -> Result<(), ClientError> {
    let drain_to = |client: &mut Client, in_flight: &mut usize, depth| {
        while *in_flight > depth {
            client.wait()?.result.map_err(ClientError::Io)?;
            *in_flight -= 1;
        }
        Ok::<(), ClientError>(())
    };
    let (mut in_flight, fua) = (0, false);
    for offset in offsets {
        drain_to(client, &mut in_flight, DEPTH - 1)?;
        client.submit(&ClientRequest::Write { offset, data, fua })?;
        in_flight += 1;
    }
    drain_to(client, &mut in_flight, 0)
}

fn write_file(file: &File, mut offsets: impl Iterator<Item = u64>, data: &[u8]) -> io::Result<()> {
    offsets.try_for_each(|offset| file.write_all_at(data, offset))?;
    file.sync_data()
}

/// Ages a cluster whose nodes all run, and returns the bytes that this has overwritten.
///
/// Afterwards, these hold on each data node:
///
/// - The scratch space was trimmed, and each page of its checksums has data, as on a full volume.
/// - The journal has wrapped.
/// - Both rings of the undo file are full, if the node has one.
pub fn age(replctl: &Replctl, mut scratch: Scratch) -> Result<u64, AgeError> {
    scratch.trim()?;
    scratch.overwrite(scratch.bytes.div_ceil(PAGE_BYTES), BLOCK_BYTES)?;
    let mut nodes = replctl.await_write_back()?;

    // A round fits into every journal, so no node skips it with a resync. It also fits into every
    // ring, which would otherwise lose its last point.
    let rings = || nodes.iter().flat_map(|node| &node.rings);
    let journals = || nodes.iter().map(|node| node.journal_bytes);
    let limits = rings().map(|ring| ring.bytes / 3);
    let limits = limits.chain(journals().map(|bytes| bytes / 4));
    let pieces = (limits.fold(scratch.bytes / 2, u64::min) / MIB).max(1);
    let journal_bytes = journals().max().unwrap_or(0);
    let bytes_max = journal_bytes + 2 * rings().map(|ring| ring.bytes).sum::<u64>() + 4 * MIB;

    for bytes in (0..=bytes_max.next_multiple_of(pieces * MIB)).step_by((pieces * MIB) as usize) {
        let rings = nodes.iter().flat_map(|node| &node.rings);
        let open = Vec::from_iter(rings.filter(|ring| !ring.is_full));
        if open.is_empty() && bytes > journal_bytes {
            return Ok(bytes);
        }
        // The hourly ring saves a block once after each mark. All later copies go to the recent one.
        if open.iter().any(|ring| ring.is_hourly) {
            run(&mut replctl.command(&["mark", &format!("aged-{}", bytes / MIB)]))?;
        }
        scratch.overwrite(pieces, MIB)?;
        nodes = replctl.await_write_back()?;
    }
    Err(AgeError::Young(format!(
        "an undo file is not full after {} MiB",
        bytes_max / MIB
    )))
}

/// Fills the table of recent points in the undo file of a stopped node, and returns their number.
///
/// Two days of real use do that, with a point every five seconds. That many write-backs would take
/// too long, so this repeats the newest point. `docs/internals/format.md` has the layout.
pub fn fill_points(undo_file: &Path) -> io::Result<u64> {
    const POINT_BYTES: u64 = 512;
    const HEADER_BLOCKS: u64 = 4;
    let number_at = |bytes: &[u8], at: usize| {
        u64::from_le_bytes(*bytes[at..].first_chunk().expect("inside the structure"))
    };
    let set_and_seal = |bytes: &mut [u8], at: usize, number: u64| {
        bytes[at..at + 8].copy_from_slice(&number.to_le_bytes());
        bytes[12..16].fill(0);
        let checksum = crc32fast::hash(bytes);
        bytes[12..16].copy_from_slice(&checksum.to_le_bytes());
    };
    let file = File::options().read(true).write(true).open(undo_file)?;
    let mut headers = [0; (HEADER_BLOCKS * BLOCK_BYTES) as usize];
    file.read_exact_at(&mut headers, 0)?;
    let headers = headers.chunks_exact_mut(BLOCK_BYTES as usize);
    let header = headers.max_by_key(|header| number_at(header, 16));
    let header = header.expect("there are four");
    let (first, next) = (number_at(header, 128), number_at(header, 136));
    assert!(first < next, "the recent ring has a point");

    let table_blocks = (file.metadata()?.len() / BLOCK_BYTES / 64).clamp(8, 4096);
    let places = table_blocks * BLOCK_BYTES / POINT_BYTES;
    let offset = |number| HEADER_BLOCKS * BLOCK_BYTES + number % places * POINT_BYTES;
    // The node keeps two blocks of the table free.
    let end = first + places - 2 * BLOCK_BYTES / POINT_BYTES;
    let mut point = [0; POINT_BYTES as usize];
    file.read_exact_at(&mut point, offset(next - 1))?;
    for number in next..end {
        set_and_seal(&mut point, 24, number);
        file.write_all_at(&point, offset(number))?;
    }
    set_and_seal(header, 136, end);
    file.write_all_at(&header.repeat(HEADER_BLOCKS as usize), 0)?;
    file.sync_data().map(|()| end - first)
}
