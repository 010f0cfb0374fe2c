//! Builds the initial metadata and journal label of a node, with the core's encoders.

use repl_cluster::config::{Config, Node};
use replicator::meta::config::Name;
use replicator::meta::label::{FormatParams, format_image, format_node, format_witness};
use replicator::meta::superblock::VolumeRecord;
use replicator::types::{HistoryId, Incarnation, ResourceUuid};

use super::{Contents, CreateError};

/// The initial on-disk structures of a data node.
pub(super) struct NodeFormat {
    /// The contents of `DATA_DIR/meta`.
    pub(super) meta: Vec<u8>,
    /// The first block of the journal.
    pub(super) journal_label: Vec<u8>,
}

/// Encodes the metadata and journal label of `node`, with a new random incarnation.
pub(super) fn node_format(
    config: &Config,
    node: &Node,
    contents: Contents,
) -> Result<NodeFormat, CreateError> {
    let volumes = config.volumes.iter().map(|volume| {
        Ok(VolumeRecord {
            name: name(&volume.name)?,
            bytes: volume.size_bytes,
        })
    });
    let params = FormatParams {
        resource: name(&config.resource)?,
        node: name(&node.name)?,
        incarnation: Incarnation(random()?),
        journal_bytes: config.journal.size_bytes,
        volumes: volumes.collect::<Result<_, CreateError>>()?,
        seed: contents == Contents::Seed,
    };
    let (meta, journal_label) = if contents == Contents::Image {
        format_image(&params, ResourceUuid(random()?), HistoryId(random()?))
    } else {
        format_node(&params)
    };
    Ok(NodeFormat {
        meta,
        journal_label,
    })
}

/// Encodes `DATA_DIR/meta` for a witness, which has no journal or stores.
pub(super) fn witness_format(config: &Config, node: &Node) -> Result<Vec<u8>, CreateError> {
    let incarnation = Incarnation(random()?);
    let (resource, node) = (name(&config.resource)?, name(&node.name)?);
    Ok(format_witness(resource, node, incarnation))
}

/// Returns a random identifier.
fn random() -> Result<u128, CreateError> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(CreateError::Random)?;
    Ok(u128::from_le_bytes(bytes))
}

/// Converts a name for the metadata. The config parser already enforces the same length limit.
fn name(name: &str) -> Result<Name, CreateError> {
    Name::from(name).map_err(|_| CreateError::LongName(name.to_owned()))
}
