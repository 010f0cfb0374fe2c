//! The settings of the kernel's request queue for a device that has a holder.
//!
//! Change them only while no request can be stuck: the kernel first waits for all requests.

use std::fs;
use std::path::Path;

use repl_cluster::host::bounded;
use repl_nbd::protocol::TransmissionFlags;

use super::nbd_device::attribute;
use super::state::State;

/// The files in the device's `queue` directory, and their values.
///
/// `repld` must receive all earlier requests before it sees a commit, so these limit them to 4 MiB, of
/// which write-back throttling leaves a part to synchronous writes. A scheduler would hold a second
/// queue behind that. It comes first, because a change of it resets `nr_requests`.
const SETTINGS: [(&str, &str); 4] = [
    ("scheduler", "none"),
    ("nr_requests", "32"),
    ("max_sectors_kb", "128"),
    ("wbt_lat_usec", "2000"),
];

/// The depth of an NBD device without a scheduler. Installing a scheduler does not restore it.
const DEPTH_DEFAULT: &str = "128";

/// Returns the export's flags for the kernel, without those that announce a write cache. Every
/// write is durable when it is answered, so a flush would be an empty round trip.
pub(super) fn without_write_cache(flags: TransmissionFlags) -> u16 {
    let cache = TransmissionFlags::SEND_FLUSH.to_wire() | TransmissionFlags::SEND_FUA.to_wire();
    flags.to_wire() & !cache
}

/// Sets up the queue of a device that is not connected yet, and records the former values. The
/// device works without the settings that a kernel or a container does not offer.
pub(super) fn configure(state: &State) {
    let device = state.device();
    // The holder sets `io_timeout` itself.
    let names = SETTINGS.iter().map(|(name, _)| *name).chain(["io_timeout"]);
    let former = names.filter_map(|name| {
        let text = bounded::text(attribute(device, &format!("queue/{name}"))).ok()?;
        Some(format!("{name} {}\n", chosen(&text)))
    });
    if !state.former_queue().exists() {
        let _ = state.replace(&state.former_queue(), &former.collect::<String>());
    }
    for (name, value) in SETTINGS {
        set(device, name, value);
    }
}

/// Gives a disconnected device the values that [`configure`] found.
pub(super) fn restore(state: &State) {
    let Ok(former) = bounded::text(state.former_queue()) else {
        return;
    };
    set(state.device(), "nr_requests", DEPTH_DEFAULT);
    for (name, value) in former.lines().filter_map(|line| line.split_once(' ')) {
        set(state.device(), name, value);
    }
}

fn set(device: &Path, name: &str, value: &str) {
    let _ = fs::write(attribute(device, &format!("queue/{name}")), value);
}

/// Returns the value in the text of a file. A list of choices has the current one in brackets.
fn chosen(text: &str) -> &str {
    let text = text.split_once('[').map_or(text, |(_, rest)| rest);
    text.split(']').next().unwrap_or(text).trim()
}

#[cfg(test)]
mod tests {
    use super::*;
    #[test]
    fn the_kernel_gets_all_flags_but_flush_and_fua() {
        let served = TransmissionFlags::SERVED;
        assert_eq!(without_write_cache(served), served.to_wire() & !0b1100);
        assert_eq!(without_write_cache(TransmissionFlags::READ_ONLY), 0b10);
    }

    #[test]
    fn the_value_of_a_list_is_the_one_in_brackets() {
        let values = ["128\n", "[none] kyber\n", "none [mq-deadline] kyber\n"].map(chosen);
        assert_eq!(values, ["128", "none", "mq-deadline"]);
    }
}
