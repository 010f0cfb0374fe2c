//! Checks the I/O engine, the available memory and this process's resource limits.

use data_path::channel::IoEngine;
use data_path::reactor::ring::Ring;
use data_path::reactor::{OPERATIONS_MAX, available_bytes, data_path_bytes};
use nix::sys::resource::{RLIM_INFINITY, Resource, getrlimit};
use repl_base::ui::explain::Code;
use repl_base::ui::status::bytes;
use repl_cluster::admin::Problem;
use repl_cluster::config::Config;
use repl_cluster::startup::{self, FILES_MIN};
use replicator::store::sums;

use crate::host::{Host, Outcome};

/// The number of open files that a busy `repld` may need for connections and disks, with a margin.
const FILES_WANTED: u64 = 2048;

/// An allowance for the program itself, its threads and its connections.
const PROCESS_BYTES: u64 = 32 << 20;

/// Names the engine that a `repld` would get if this process started it.
pub(super) fn next_engine() -> Outcome {
    match Ring::<u32>::new(OPERATIONS_MAX) {
        Ok(ring) => Ok(describe(ring.engine().name(), ring.describe_engine())),
        Err(error) => Err(Problem::failure(Code::LittleMemory, error.to_string())),
    }
}

/// Names the engine of the running `repld`, whose unit or container can have other rules than this
/// process.
pub(super) fn running_engine(host: &Host<'_>) -> Outcome {
    let Some(name) = host
        .report
        .as_ref()
        .and_then(|own| own.io_engine.as_deref())
    else {
        return next_engine();
    };
    let text = format!("the I/O engine is {name} in the running repld");
    Ok(describe(name, text))
}

/// The plain engine gets no warning: it keeps all promises, and admins forbid io_uring on purpose.
fn describe(name: &str, mut text: String) -> String {
    if name == IoEngine::Plain.name() {
        let code = Code::NoIoUring.name();
        text += &format!("; it is as safe as io_uring, but slower: see replctl explain {code}");
    }
    text
}

/// Returns the peak memory use of `repld` with a data path of `pool_bytes` and these volume sizes.
fn peak_bytes(pool_bytes: u64, volumes: impl Iterator<Item = u64> + Clone) -> u64 {
    pool_bytes + PROCESS_BYTES + sums::peak_memory_bytes(volumes)
}

pub(super) fn memory(config: &Config) -> Outcome {
    let pool = data_path_bytes(config.policy.memory_bytes);
    let needed = peak_bytes(pool, config.volumes.iter().map(|volume| volume.size_bytes));
    let lack = |seen: String| Problem::failure(Code::LittleMemory, seen);
    startup::check_memory(config, nix::unistd::getpid().as_raw()).map_err(lack)?;
    let unknown = || Problem::unchecked("the available memory", "/proc/meminfo cannot be read");
    let available = available_bytes().ok_or_else(unknown)?;
    let (text, has) = (bytes(needed), bytes(available));
    if available < needed {
        let seen = format!("repld needs up to {text}, but only {has} is available");
        return Err(lack(seen).fix("lower [policy] memory, or add memory"));
    }
    Ok(format!("repld needs up to {text}, and {has} is available"))
}

pub(super) fn locked_memory(config: &Config) -> Outcome {
    let pool = data_path_bytes(config.policy.memory_bytes);
    let (soft, hard) = getrlimit(Resource::RLIMIT_MEMLOCK).unwrap_or((0, 0));
    let most = if hard == RLIM_INFINITY {
        u64::MAX
    } else {
        hard.max(soft)
    };
    let text = bytes(pool);
    if most >= pool || nix::unistd::geteuid().is_root() {
        Ok("the data path's memory can be locked".into())
    } else {
        let seen = format!(
            "RLIMIT_MEMLOCK is {} here, but the data path needs {text}: unlocked memory can be \
             swapped out, which stalls I/O",
            bytes(most)
        );
        let remedy = "set LimitMEMLOCK=infinity in the unit, or raise ulimit -l";
        Err(Problem::warning(Code::NotLocked, seen).fix(remedy))
    }
}

pub(super) fn files() -> Outcome {
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap_or((0, 0));
    let remedy = "set LimitNOFILE=65536 in the unit, or raise ulimit -n";
    if hard < FILES_MIN {
        let text = format!("RLIMIT_NOFILE is {hard} here, but repld needs {FILES_MIN}");
        Err(Problem::failure(Code::FewFiles, text).fix(remedy))
    } else if hard < FILES_WANTED {
        let text = format!(
            "RLIMIT_NOFILE is {hard} here: repld may refuse connections when there are many"
        );
        Err(Problem::warning(Code::FewFiles, text).fix(remedy))
    } else {
        Ok(format!("{hard} open files are allowed"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_memory_estimate_is_that_of_the_sizing_table() {
        let mib = |volume_bytes| {
            peak_bytes(data_path_bytes(256 << 20), [volume_bytes].into_iter()).div_ceil(1 << 20)
        };
        let sizes = [32 << 30, 1 << 40, 4 << 40, 8 << 40];
        assert_eq!(sizes.map(mib), [377, 402, 481, 586]);
    }
}
