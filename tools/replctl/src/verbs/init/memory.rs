//! Chooses the buffer memory of `repld` by the size of the first host.

use repl_base::Failure;
use repl_cluster::config::{MEMORY_BYTES_MIN, size};

use super::InitArgs;
use super::host::Host;

/// A host with less memory than the first number gets the second. The limits lie between the usual
/// sizes, because the kernel reports somewhat less than is installed.
const SMALL_HOSTS: [(u64, u64); 2] = [(3 << 30, 64 << 20), (6 << 30, 128 << 20)];

/// Returns the value of `default_memory`, if the config needs that key.
pub(super) fn choose(args: &InitArgs, host: &Host, has_data: bool) -> Result<Option<u64>, Failure> {
    let Some(text) = &args.memory else {
        // A further host repeats the first one's config, and a witness says nothing about the others.
        let total = host
            .memory_bytes
            .filter(|_| has_data && args.secret.is_none());
        let small = total.and_then(|total| SMALL_HOSTS.iter().find(|(below, _)| total < *below));
        return Ok(small.map(|(_, bytes)| *bytes));
    };
    let refuse = |why: String| usage!("--memory: {why}");
    let bytes = size::parse(text).map_err(|why| refuse(why.to_string()))?;
    if bytes < MEMORY_BYTES_MIN || !bytes.is_multiple_of(1 << 20) {
        let least = size::format(MEMORY_BYTES_MIN);
        return Err(refuse(format!("give whole MiB, and at least {least}")));
    }
    match host.memory_bytes {
        Some(total) if has_data && total < bytes => Err(refuse(format!(
            "this host has only {}; give less, or omit --memory",
            size::text(total)
        ))),
        _ => Ok(Some(bytes)),
    }
}
