//! Opens the points of the node on this host.

use std::io::ErrorKind;
use std::ops::Range;
use std::path::PathBuf;

use repl_base::Failure;
use repl_cluster::config::{Config, Node, NodeRole};
use repl_cluster::node::points::{ConcurrentFiles, Files};
use repl_cluster::node::rewind::Names;
use replicator::types::{BLOCK_BYTES_U64, VolumeId};
use replicator::undo::catalogue::{Catalogue, PointError, Tables};
use replicator::undo::files::NodeFiles;
use replicator::undo::image::Image;
use replicator::undo::point::Point;

/// Returns the node's files and its points, or explains why it has none.
pub fn open(config: &Config, node: &Node) -> Result<(Files, Catalogue), Failure> {
    open_with(config, node, Catalogue::load)
}

/// Like [`open`], but reads only the points that `tables` lacks.
pub fn reopen(
    config: &Config,
    node: &Node,
    tables: &mut Tables,
) -> Result<(Files, Catalogue), Failure> {
    open_with(config, node, |files| tables.catalogue(files))
}

/// Like [`open`], but reads only the hourly points and the marks, which is much cheaper.
pub fn open_marks(config: &Config, node: &Node) -> Result<(Files, Catalogue), Failure> {
    open_with(config, node, Catalogue::load_marks)
}

fn open_with(
    config: &Config,
    node: &Node,
    load: impl FnOnce(&mut dyn NodeFiles) -> Result<Catalogue, PointError>,
) -> Result<(Files, Catalogue), Failure> {
    let name = &node.name;
    if node.role == NodeRole::Witness {
        bail!("{name} is a witness and has no points; run this command on a data node");
    }
    let mut files = Files::open(node).map_err(|error| {
        Failure::Failed(match error.kind() {
            ErrorKind::NotFound if config.undo_file(node).is_none() => format!(
                "undo is off on {name}, so it has no points. To keep points from now on, set \
                 [undo] size in {} and run replctl adjust",
                config.file.display()
            ),
            ErrorKind::NotFound => {
                format!("{name} has no points: {error}; replctl adjust creates the undo file")
            }
            ErrorKind::PermissionDenied => format!("{error}; run this command as root"),
            _ => error.to_string(),
        })
    })?;
    let catalogue = load(&mut files)
        .map_err(|error| failed!("{name} has no points: {error}; see replctl status"))?;
    Ok((files, catalogue))
}

/// Returns, in order, the bytes of a volume that may have changed since `point`.
pub fn overwritten_bytes(
    config: &Config,
    node: &Node,
    point: &Point,
    volume: VolumeId,
) -> Result<Vec<Range<u64>>, Failure> {
    let mut files = ConcurrentFiles::from(open_marks(config, node)?.0);
    let image = Image::open(&mut files, point, volume);
    let image = image.map_err(|error| failed!("{error}"))?;
    let bytes = |blocks: Range<u64>| blocks.start * BLOCK_BYTES_U64..blocks.end * BLOCK_BYTES_U64;
    Ok(image.overwritten().map(bytes).collect())
}

/// Returns the file of a running or interrupted rewind on this host, also from an earlier config.
pub fn rewind_file(config: &Config, node: &Node) -> Option<PathBuf> {
    let mut places = [node.undo_path_in_use(), config.undo_path(node)]
        .into_iter()
        .chain(config.obsolete_undo_path(node));
    places.find_map(|path| Names::beside(&path).existing().next().cloned())
}
