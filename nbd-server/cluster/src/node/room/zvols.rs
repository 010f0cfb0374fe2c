//! Adds the volumes of ZFS to the thin storage below a path. Only the program `zfs` knows their pools.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use data_path::reactor::thin::{Storage, ThinPool, ThinVolume};

use crate::host::runner::Runner;

const ANSWER_LIMIT: Duration = Duration::from_secs(10);

/// Like [`Storage::below`], with the zvols.
pub(super) fn examine(path: &Path) -> Storage {
    let mut storage = Storage::below(path);
    if !storage.zvols.is_empty() {
        let device_of = |name: &str| Path::new("/dev/zvol").join(name).canonicalize().ok();
        add(&mut storage, list(), device_of);
    }
    storage
}

fn list() -> Result<String, String> {
    let columns = "name,volsize,referenced,written,available";
    let mut command = Command::new("zfs");
    command.args(["list", "-Hp", "-t", "volume", "-o", columns]);
    match Runner::within(ANSWER_LIMIT).finish(command.stdin(Stdio::null())) {
        Ok(output) if output.status.success() => Ok(String::from_utf8_lossy(&output.stdout).into()),
        Ok(output) => Err(format!("zfs list has ended with {}", output.status)),
        Err(error) => Err(format!("zfs list: {error}")),
    }
}

/// Adds the zvols in the output of `zfs list`. The available space includes a zvol's reservation
/// and obeys its quotas, so each zvol counts as a pool of its own.
fn add(
    storage: &mut Storage,
    list: Result<String, String>,
    device_of: impl Fn(&str) -> Option<PathBuf>,
) {
    for (device, is_direct) in &storage.zvols {
        let volume = |line: &str| {
            let mut columns = line.split('\t');
            let is_meant = |name: &&str| device_of(name).is_some_and(|at| at.ends_with(device));
            let name = columns.next().filter(is_meant)?;
            let mut number = || columns.next()?.parse::<u64>().ok();
            let (bytes, used_bytes) = (number()?, number()?);
            Some(ThinVolume {
                device: device.clone(),
                bytes,
                used_bytes,
                // `written` counts the data since the last snapshot.
                shared_bytes: used_bytes.saturating_sub(number()?),
                pool: ThinPool {
                    name: format!("of the zvol {name}"),
                    is_lvm: false,
                    free_bytes: number()?,
                    clears_chunks: true,
                    takes_discards: true,
                },
                is_direct: *is_direct,
            })
        };
        match list.as_ref().map(|list| list.lines().find_map(volume)) {
            Ok(Some(volume)) => storage.volumes.push(volume),
            Ok(None) => storage.unknown = Some(format!("zfs does not list {device}")),
            Err(why) => storage.unknown = Some(why.clone()),
        }
    }
}

#[cfg(test)]
mod tests {
    use data_path::reactor::thin::shortages;

    use super::*;

    #[test]
    fn a_zvol_has_the_space_that_zfs_makes_available_and_shares_its_older_data() {
        let examine = |device: &str, list: Result<&str, &str>| {
            let mut storage = Storage {
                zvols: vec![(device.into(), true)],
                ..Storage::default()
            };
            let device_of = |name: &str| Some(Path::new("/dev").join(name.replace("tank/", "zd")));
            let list = list.map(String::from).map_err(String::from);
            add(&mut storage, list, device_of);
            storage
        };
        let list = Ok("tank/0\t1\t1\t1\t1\ntank/16\t1073741824\t25165824\t4194304\t104857600\n");
        let demands = examine("zd16", list).filling(Path::new("/dev/zd16"), 1 << 30, 0);
        let text = shortages(&demands)[0].warning();
        let words = ["pool of the zvol tank/16 has 100 MiB", "1020 MiB"];
        assert!(words.iter().all(|words| text.contains(words)), "{text}");
        assert!(examine("zd32", list).unknown.is_some());
        assert_eq!(examine("zd0", Err("no zfs")).unknown.unwrap(), "no zfs");
    }
}
