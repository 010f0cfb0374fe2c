//! udev's links to a device: which come from its contents, and which a path depends on.

use std::path::{Path, PathBuf};

use repl_base::system::paths::real;

use super::devices::Device;

/// The kernel's limit for the links in one path.
const LINKS_MAX: usize = 40;

/// Returns `path`, and each further name on the way from it to its file.
pub(super) fn chain(path: &Path) -> Vec<PathBuf> {
    let plain = |path: &Path| Some(real(path.parent()?).join(path.file_name()?));
    let next = |link: &PathBuf| plain(&link.parent()?.join(link.read_link().ok()?));
    Vec::from_iter(std::iter::successors(plain(path), next).take(LINKS_MAX))
}

/// Whether the distribution's rules derive the link from a device's contents.
pub(super) fn is_of_contents(link: &str) -> bool {
    ["/by-uuid/", "/by-label/", "/by-id/lvm-pv-uuid-"]
        .iter()
        .any(|part| link.contains(part))
}

/// Returns the device's links in `chain` that the hiding could remove. These include the links of
/// the admin's own rules, which may depend on the contents.
pub(super) fn endangered(chain: &[PathBuf], device: &Device) -> Vec<String> {
    let group = format!("/dev/{}/", device.property("DM_VG_NAME"));
    let is_standard = |link: &str| {
        ["/dev/disk/by-", "/dev/mapper/", "/dev/md/", &group]
            .iter()
            .any(|start| link.starts_with(start))
    };
    let used = device
        .links()
        .filter(|link| chain.iter().any(|name| name == Path::new(link)));
    Vec::from_iter(
        used.filter(|link| is_of_contents(link) || !is_standard(link))
            .map(str::to_owned),
    )
}

/// Returns the link for a tag of fstab, such as `LABEL`, in udev's encoding.
pub(super) fn link_of_tag(tag: &str, value: &str) -> Option<PathBuf> {
    let encoded =
        |c: char| match c.is_ascii_alphanumeric() || !c.is_ascii() || "#+-.:=@_".contains(c) {
            true => c.to_string(),
            false => format!("\\x{:02x}", u32::from(c)),
        };
    let (dir, name) = (
        tag.to_lowercase(),
        String::from_iter(value.chars().map(encoded)),
    );
    let is_tag = ["UUID", "LABEL", "PARTUUID", "PARTLABEL", "ID"].contains(&tag);
    is_tag.then(|| format!("/dev/disk/by-{dir}/{name}").into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chain_has_each_link_and_ends_in_a_circle() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name| real(dir.path()).join(name);
        std::fs::create_dir(at("d")).unwrap();
        for (link, target) in [("a", "d/b"), ("d/b", "../c"), ("x", "x")] {
            std::os::unix::fs::symlink(target, at(link)).unwrap();
        }
        assert_eq!(chain(&at("a")), ["a", "d/b", "c"].map(at));
        assert_eq!(chain(&at("x")).len(), LINKS_MAX);
    }
}
