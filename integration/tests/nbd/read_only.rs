//! Volumes that are `read_only` in the config.

use integration::BOUND;

use super::*;

/// Replaces `from` by `to` in the config file and runs `replctl adjust`. Returns its stdout.
fn edit(served: &Served, from: &str, to: &str) -> String {
    let file = served.scene.cluster.config();
    let text = std::fs::read_to_string(file).expect("readable");
    assert!(text.contains(from), "{text}");
    std::fs::write(file, text.replacen(from, to, 1)).expect("written");
    let adjusted = served.scene.cluster.ctl(0, &["adjust"], BOUND);
    let adjusted = adjusted.expect("it answers");
    assert_eq!(adjusted.code, 0, "{}", adjusted.stderr);
    adjusted.stdout
}

#[test]
fn a_read_only_volume_is_read_and_refuses_every_way_to_write() {
    let served = Served::new();
    let mut writer = served.open(false);
    assert_eq!(writer.write(0, 4096, b"years of recordings").error, 0);
    let name = "name = \"db\"\n";
    let message = edit(&served, name, &format!("{name}read_only = true\n"));
    assert!(
        message.contains("changed: volume db is read-only"),
        "{message}"
    );
    assert!(
        message.contains("left to do: volume db still has clients that can write (1)"),
        "{message}"
    );
    // A client that attached before the change can still write.
    assert_eq!(writer.write(0, 0, b"x").error, 0);
    drop(writer);

    for structured in [false, true] {
        let mut raw = served.open(structured);
        for flags in [0, FUA, NO_HOLE] {
            for offset in [0, DB_BYTES] {
                assert_eq!(raw.write(flags, offset, &[1; 70_000]).error, PERM);
                assert_eq!(raw.call(TRIM, flags, (offset, 4096)).error, PERM);
                assert_eq!(raw.call(ZEROES, flags, (offset, 4096)).error, PERM);
            }
        }
        assert_eq!(raw.call(READ, 0, (4096, 5)).data, b"years");
        assert_eq!(raw.call(FLUSH, 0, (0, 0)).error, 0);
    }
    let mut raw = Raw::open_extended(&served.socket, b"db");
    let answer = raw.call_extended((WRITE, PAYLOAD_LEN), (0, 4), b"data");
    assert_eq!(answer.error, PERM);
    drop(raw);
    // The other volume stays writable, and the change can be undone.
    let mut other = Raw::open(&served.socket, b"recordings", false);
    assert_eq!(other.write(0, 0, b"x").error, 0);
    drop(other);
    let message = edit(&served, "read_only = true\n", "");
    assert!(
        message.contains("changed: volume db is writable"),
        "{message}"
    );
    assert_eq!(served.open(false).write(0, 0, b"y").error, 0);
    served.stop_and_compare();
}
