//! Finds a DRBD resource, and the resources that depend on it, in Pacemaker's configuration.

use roxmltree::{Document, Node as Element};

use super::output_of;
use super::resource::{Disk, children};

/// The ids in a configuration that concern one DRBD resource.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Managed {
    /// The resource of the agent `ocf:linbit:drbd`.
    pub(crate) primitive: String,
    /// Its promotable clone.
    pub(crate) clone: String,
    pub(crate) file_systems: Vec<FileSystem>,
    /// The resources of `ocf:linbit:drbd-attr`, unless another DRBD resource still needs them.
    pub(crate) attribute_resources: Vec<String>,
    /// The constraints that use the attributes of those resources, or that DRBD's fencing has made.
    pub(crate) drbd_constraints: Vec<String>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct FileSystem {
    pub(crate) id: String,
    /// The id for constraints: that of the file system's group, if it is in one.
    pub(crate) outermost: String,
    /// The index of its DRBD volume.
    pub(crate) disk: usize,
}

impl Managed {
    /// Queries the cluster. `Err` has the reason why Pacemaker's configuration is not available.
    pub(crate) fn read(resource: &str, disks: &[Disk]) -> Result<Option<Self>, String> {
        let xml = output_of("cibadmin", &["--query"]).map_err(|failure| failure.line())?;
        Self::parse(&xml, resource, disks)
    }

    pub(super) fn parse(xml: &str, resource: &str, disks: &[Disk]) -> Result<Option<Self>, String> {
        let cib = Document::parse(xml).map_err(|e| format!("cibadmin printed no XML: {e}"))?;
        let of_type = |provider: &'static str, kind: &'static str| {
            cib.descendants().filter(move |element| {
                let agent = ["provider", "type"].map(|key| element.attribute(key));
                element.has_tag_name("primitive") && agent == [Some(provider), Some(kind)]
            })
        };
        let mut of_drbd = of_type("linbit", "drbd");
        let Some(primitive) = of_drbd.find(|p| parameter(*p, "drbd_resource") == Some(resource))
        else {
            return Ok(None);
        };
        let is_clone = |e: &Element<'_, '_>| e.has_tag_name("clone") || e.has_tag_name("master");
        let clone = primitive.parent().filter(is_clone);
        let clone = clone.ok_or_else(|| format!("{} is not a clone of its own", id(primitive)))?;

        let file_system = |element| {
            let device = parameter(element, "device")?;
            let disk = disks
                .iter()
                .position(|disk| is_device_of(device, resource, disk))?;
            let group = element
                .parent()
                .filter(|parent| parent.has_tag_name("group"));
            Some(FileSystem {
                id: id(element),
                outermost: id(group.unwrap_or(element)),
                disk,
            })
        };
        let is_last = of_type("linbit", "drbd").count() == 1;
        let attributes = of_type("linbit", "drbd-attr").filter(|_| is_last);
        let prefixes = of_type("linbit", "drbd-attr")
            .map(|p| parameter(p, "attr_name_prefix").unwrap_or("drbd-promotion-score"));
        let names: Vec<_> = prefixes
            .map(|prefix| format!("{prefix}-{resource}"))
            .collect();
        let fence = format!("drbd-fence-by-handler-{resource}-{}", id(clone));
        let is_of_drbd = |location: &Element<'_, '_>| {
            let mut used = location.descendants().flat_map(|e| e.attributes());
            location.has_tag_name("rsc_location")
                && used.any(|a| a.value() == fence || names.iter().any(|name| name == a.value()))
        };
        Ok(Some(Self {
            primitive: id(primitive),
            clone: id(clone),
            file_systems: of_type("heartbeat", "Filesystem")
                .filter_map(file_system)
                .collect(),
            attribute_resources: attributes.map(id).collect(),
            drbd_constraints: cib.descendants().filter(is_of_drbd).map(id).collect(),
        }))
    }
}

/// Whether `device` is one of the names of a DRBD volume's device.
pub(crate) fn is_device_of(device: &str, resource: &str, disk: &Disk) -> bool {
    let own = format!("/dev/drbd{}", disk.minor);
    let by_name = format!("/dev/drbd/by-res/{resource}");
    device == own
        || device == format!("{by_name}/{}", disk.number)
        || device == by_name && disk.number == 0
        || std::fs::canonicalize(device).is_ok_and(|target| target.as_os_str() == own.as_str())
}

fn id(element: Element<'_, '_>) -> String {
    element.attribute("id").unwrap_or_default().to_owned()
}

fn parameter<'a>(primitive: Element<'a, '_>, name: &str) -> Option<&'a str> {
    let mut pairs = children(primitive, "instance_attributes").flat_map(|s| children(s, "nvpair"));
    pairs
        .find(|pair| pair.attribute("name") == Some(name))?
        .attribute("value")
}
