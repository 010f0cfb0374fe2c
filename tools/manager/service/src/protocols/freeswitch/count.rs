//! Counts FreeSWITCH's calls. The server's own count has one more for each phone that rings.

use std::collections::BTreeSet;

use serde::Deserialize;

/// Lists each bridge, and each leg without one.
pub(super) const LIST_COMMAND: &str = "show calls as json";

#[derive(Deserialize)]
struct List {
    #[serde(default)]
    rows: Vec<Entry>,
    row_count: usize,
}

#[derive(Deserialize)]
struct Entry {
    uuid: String,
    direction: String,
    state: String,
    /// The id of the leg that has dialled this one.
    call_uuid: String,
}

impl Entry {
    fn call(&self) -> &str {
        let awaits_answer = self.direction == "outbound" && self.state == "CS_CONSUME_MEDIA";
        match awaits_answer && !self.call_uuid.is_empty() {
            true => &self.call_uuid,
            false => &self.uuid,
        }
    }
}

/// Returns the number of calls in the output of [`LIST_COMMAND`].
pub(super) fn calls_in(output: &str) -> Option<u32> {
    let list: List = serde_json::from_str(output).ok()?;
    let calls = BTreeSet::from_iter(list.rows.iter().map(Entry::call));
    u32::try_from(calls.len())
        .ok()
        .filter(|_| list.rows.len() == list.row_count)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_phones_that_ring_for_one_caller_are_one_call() {
        let mut rows = Vec::new();
        for (uuid, direction, state, call_uuid, count) in [
            ("a", "inbound", "CS_EXECUTE", "", 1),
            ("b", "outbound", "CS_CONSUME_MEDIA", "a", 1),
            ("c", "outbound", "CS_CONSUME_MEDIA", "a", 1),
            ("parked", "outbound", "CS_EXECUTE", "a", 2),
            ("wake-up-1", "outbound", "CS_CONSUME_MEDIA", "", 3),
            ("wake-up-2", "outbound", "CS_CONSUME_MEDIA", "", 4),
        ] {
            rows.push(json!({"uuid": uuid, "direction": direction, "state": state, "call_uuid": call_uuid}));
            let list = json!({"row_count": rows.len(), "rows": rows});
            assert_eq!(calls_in(&list.to_string()), Some(count), "{uuid}");
        }
        assert_eq!(calls_in(r#"{"row_count": 0}"#), Some(0));
        for unclear in ["{}", r#"{"row_count": 2}"#, "-ERR SQL disabled"] {
            assert_eq!(calls_in(unclear), None);
        }
    }
}
