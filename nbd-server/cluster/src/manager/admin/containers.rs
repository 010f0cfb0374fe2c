//! The containers and images of one host. `repld` cannot ask an engine from its sandbox, so
//! `auto-failover` writes this fact to a file.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

/// The most JSON in the file, in bytes.
pub const BYTES_MAX: usize = crate::admin::line::FACT_BYTES_MAX;

/// Returns the file with a `Result<Containers, String>`.
#[must_use]
pub fn path(run_dir: &Path) -> PathBuf {
    run_dir.join("containers.json")
}

/// Whether the unit stands for a container or a Compose project.
pub fn is_unit(unit: &str) -> bool {
    matches!(
        unit.split_once('@'),
        Some((
            "replicator-docker" | "replicator-podman" | "replicator-compose",
            _
        ))
    )
}

/// Returns an image's name without its tag, as Docker lists it.
#[must_use]
pub fn repository(name: &str) -> &str {
    let name = name.split('@').next().unwrap_or_default();
    let name = name
        .trim_start_matches("docker.io/")
        .trim_start_matches("library/");
    name.rsplit_once(':')
        .filter(|(_, tag)| !tag.contains('/'))
        .map_or(name, |(rest, _)| rest)
}

/// The value of the fact.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Containers {
    /// The service's containers. Only the active host lists those of a project's unit.
    pub used: Vec<Used>,
    /// The engines' images, as many as fit. Those that the service is likely to need come first.
    pub images: Vec<Image>,
    /// The paths that a project's unit needs, and that the config gives no class.
    pub uncarried: Vec<PathBuf>,
    /// Further such paths, which cannot be carried, such as a large directory.
    pub uncompared: Vec<PathBuf>,
}

/// An image.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Image {
    /// Whether Podman has the image, instead of Docker.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_podman: bool,
    /// The short id.
    pub id: String,
    /// The names with their tags.
    pub tags: Vec<String>,
    /// Checksums of the contents. Two builds have different ids, but can share one of these.
    pub sums: Vec<String>,
}

impl Image {
    pub(crate) fn is_like(&self, other: &Self) -> bool {
        self.id == other.id || self.sums.iter().any(|sum| other.sums.contains(sum))
    }
}

/// A container of the service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Used {
    /// The container's name.
    pub name: String,
    /// The name by which its image was chosen.
    pub tag: String,
    /// The image that it has.
    pub image: Image,
    /// How another host gets this container.
    pub form: Form,
}

/// The ways in which a service has a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Form {
    /// The host that starts the service creates the container.
    Project {
        /// The project's unit.
        unit: String,
        /// The short id of the image with which the operator created the container.
        image_id: String,
    },
    /// Each host has its own container.
    Single {
        /// A checksum of the settings, unless they are meant to differ.
        settings: Option<String>,
        /// The shell line with which Compose creates the container again on this host.
        create: Option<String>,
        /// The files that Compose reads for that.
        files: Vec<PathBuf>,
    },
}
