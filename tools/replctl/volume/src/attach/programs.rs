//! The programs and kernel modules that `attach` and `detach` need.
//!
//! `attach` checks all of them first. Otherwise it could make a device that `detach` cannot remove.

use std::path::Path;

use repl_base::Failure;
use repl_base::system::programs::{is_in_path, missing};
use repl_cluster::admin::facts::needs::Client;

use super::{Method, run};

/// Refuses unless this host can both attach and detach a device with the given method.
pub(super) fn require(method: Method, device: &Path) -> Result<(), Failure> {
    let client = match method {
        Method::Kernel => Client::Kernel,
        _ => Client::Fuse,
    };
    let absent = client.programs().iter().filter(|name| !is_in_path(name));
    let mut problems: Vec<_> = absent.map(|program| missing(program)).collect();
    if problems.is_empty() {
        problems.extend(missing_module(method, device));
    }
    if problems.is_empty() {
        return Ok(());
    }
    Err(failed!(
        "{} cannot be attached: {}",
        device.display(),
        problems.join("; ")
    ))
}

/// Loads the method's kernel module if necessary. Returns the problem if it is still missing.
fn missing_module(method: Method, device: &Path) -> Option<String> {
    let (module, advice) = match method {
        Method::Kernel => ("nbd", "name a link such as /dev/pbx to use nbdfuse"),
        _ => ("fuse", "name /dev/nbd0 to use the kernel's NBD client"),
    };
    let is_loaded = || match method {
        // The module creates further devices on demand.
        Method::Kernel => device.exists() || Path::new("/sys/module/nbd").exists(),
        _ => Path::new("/dev/fuse").exists(),
    };
    if is_loaded() {
        return None;
    }
    let failure = run("modprobe", &[module.as_ref()]).err()?;
    Some(format!(
        "the kernel module {module} is not loaded ({failure}); install it, or {advice}"
    ))
}
