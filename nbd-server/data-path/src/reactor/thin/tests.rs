//! Tests on an imitated sysfs. The device mapper's answers have the form of Linux 6.1.

use std::collections::BTreeMap;

use super::*;

const MIB: u64 = 1 << 20;

struct Machine {
    sys: tempfile::TempDir,
    /// The type, table and status of each mapped device, by name.
    mapped: BTreeMap<String, [String; 3]>,
    /// The answer of the pool's metadata.
    shared_chunks: Option<u64>,
}

impl Machine {
    /// Returns a pool with 200 MiB free, and its volume `data` of 1 GiB, of which 64 MiB are used.
    fn new(features: &str) -> Self {
        let mut machine = Self {
            sys: tempfile::tempdir().unwrap(),
            mapped: BTreeMap::new(),
            shared_chunks: Some(0),
        };
        machine.add("253:0", &[], &[]);
        machine.add("sda", &[], &[]);
        let table = format!("253:0 253:1 128 0 {features}");
        let status = "2 12/1024 1600/4800 - rw discard_passdown queue_if_no_space - 256";
        machine.map("pool", ["thin-pool", &table, status], &["sda"]);
        let names = [
            ("dm/uuid", &b"LVM-x-tpool\n"[..]),
            ("dm/name", b"my--vg-pool-tpool\n"),
        ];
        machine.write("pool", &names);
        let pool = machine.mapped.remove("pool").unwrap();
        machine.mapped.insert("my--vg-pool-tpool".into(), pool);
        machine.map("data", ["thin", "pool 1", "131072 131071"], &["pool"]);
        machine
    }

    fn write(&self, place: &str, files: &[(&str, &[u8])]) {
        for (name, contents) in files {
            let file = self.sys.path().join("devices").join(place).join(name);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, contents).unwrap();
        }
    }

    /// Adds a device. Its name stands for its number too.
    fn add(&self, place: &str, files: &[(&str, &[u8])], lower: &[&str]) {
        let (sys, link) = (self.sys.path(), std::os::unix::fs::symlink);
        let (device, numbers) = (sys.join("devices").join(place), sys.join("dev/block"));
        fs::create_dir_all(device.join("slaves")).unwrap();
        fs::create_dir_all(&numbers).unwrap();
        self.write(place, files);
        for name in lower {
            link(numbers.join(name), device.join("slaves").join(name)).unwrap();
        }
        link(device.clone(), numbers.join(device.file_name().unwrap())).unwrap();
    }

    fn map(&mut self, name: &str, answers: [&str; 3], lower: &[&str]) {
        self.add(name, &[("dm/name", name.as_bytes())], lower);
        self.mapped.insert(name.into(), answers.map(String::from));
    }

    fn add_scsi(&self, name: &str, flags: u8, kind: u8, zeroes_max: &str) {
        let page = [0, 0xb2, 0, 4, 0, flags, kind, 0];
        let limit = ("queue/write_zeroes_max_bytes", zeroes_max.as_bytes());
        self.add(name, &[("device/vpd_pgb2", &page), limit], &[]);
    }

    fn examine(&self, name: &str, is_device: bool) -> Storage {
        let ask = |name: &str, query| {
            let denied = io::ErrorKind::PermissionDenied;
            let [kind, table, status] = self.mapped.get(name).ok_or(denied)?.clone();
            assert!(query == Query::Status || kind.starts_with("thin"));
            let text = if query == Query::Table { table } else { status };
            let sectors = 2 << 20;
            Ok(vec![Target {
                sectors,
                kind,
                text,
            }])
        };
        let sys = self.sys.path();
        let host = Host {
            sys,
            ask: &ask,
            shared_chunks: &|_, _| self.shared_chunks,
        };
        host.examine(name, is_device)
    }
}

#[test]
fn a_thin_volume_has_the_name_and_the_free_space_of_its_pool() {
    let found = Machine::new("0").examine("data", true);
    let volume = ThinVolume {
        device: "data".into(),
        pool: ThinPool {
            name: "my-vg/pool".into(),
            is_lvm: true,
            free_bytes: 200 * MIB,
            clears_chunks: true,
            takes_discards: true,
        },
        bytes: 1024 * MIB,
        used_bytes: 64 * MIB,
        shared_bytes: 0,
        is_direct: true,
    };
    assert_eq!((found.volumes, found.unknown), (vec![volume], None));
}

#[test]
fn zeroes_are_left_out_only_where_they_are_known_to_last() {
    let mut machine = Machine::new("0");
    machine.map("clone", ["thin", "pool 2 8:0", "0 -"], &["pool", "sda"]);
    machine.map("linear", ["linear", "", ""], &["data"]);
    machine.map("mixed", ["linear", "", ""], &["data", "sda"]);
    machine.map("luks", ["crypt", "", ""], &["data"]);
    machine.add("md0", &[], &["data"]);
    machine.add("zd0", &[], &[]);
    machine.add("zd0/zd0p1", &[("partition", b"1")], &[]);
    machine.add_scsi("unmap", 0x84, 2, "33553920");
    machine.add_scsi("same", 0xe4, 2, "33553920");
    machine.add_scsi("filtered", 0xe4, 2, "0");
    machine.add_scsi("undefined", 0xe0, 2, "0");
    machine.add_scsi("thick", 0, 0, "0");
    machine.map("paths", ["multipath", "", ""], &["unmap", "filtered"]);
    for (name, skips, pools) in [
        ("data", true, 1),
        ("clone", false, 1),
        ("linear", true, 1),
        ("mixed", false, 1),
        ("luks", false, 1),
        ("md0", false, 1),
        ("sda", false, 0),
        ("zd0p1", true, 1),
        ("unmap", true, 0),
        ("same", false, 0),
        ("filtered", true, 0),
        ("undefined", false, 0),
        ("thick", false, 0),
        ("paths", true, 0),
        ("0:31", false, 0),
    ] {
        let found = machine.examine(name, true);
        let count = found.volumes.len() + found.zvols.len();
        assert_eq!((found.skips_zeroes, count), (skips, pools), "{name}");
        assert_eq!(found.has_undefined_holes, name == "undefined", "{name}");
        assert!(!found.is_empty() && !machine.examine(name, false).skips_zeroes);
    }
}

#[test]
fn an_unused_volume_is_empty_only_in_a_pool_that_clears_new_chunks() {
    for (features, clears) in [("1 ignore_discard", true), ("1 skip_block_zeroing", false)] {
        let mut machine = Machine::new(features);
        machine.map("new", ["thin", "pool 2", "0 -"], &["pool"]);
        let found = machine.examine("new", true);
        assert_eq!((found.is_empty(), found.skips_zeroes), (clears, clears));
    }
}

#[test]
fn a_pool_that_cannot_be_read_is_not_zeroed() {
    let zeroing = |found: Storage| found.zeroing(Path::new("/dev/x"), MIB, 0);
    let mut machine = Machine::new("0");
    machine.map("plain", ["linear", "", ""], &["sda"]);
    machine.mapped.get_mut("my--vg-pool-tpool").unwrap()[2] = "Fail".into();
    let text = zeroing(machine.examine("data", true)).unwrap_err();
    assert!(text.contains("its status is \"Fail\""), "{text}");
    machine.mapped.clear();
    let text = zeroing(machine.examine("data", true)).unwrap_err();
    assert!(text.contains("permission denied"), "{text}");
    assert_eq!(zeroing(machine.examine("data", false)), Ok(Vec::new()));
    assert_eq!(machine.examine("plain", true).unknown, None);
}

#[test]
fn a_pool_that_takes_no_writes_has_no_free_space() {
    let mut machine = Machine::new("0");
    machine.mapped.get_mut("my--vg-pool-tpool").unwrap()[2] = "2 1024/1024 1/4800 - ro".into();
    assert_eq!(machine.examine("data", true).volumes[0].pool.free_bytes, 0);
}

#[test]
fn zeroes_need_space_only_if_they_are_written() {
    let path = Path::new("/dev/x");
    let refusals = |features, mib| {
        let found = Machine::new(features).examine("data", true);
        let found = shortages(&found.zeroing(path, mib * MIB, 0).unwrap());
        Vec::from_iter(found.iter().map(Shortage::refusal))
    };
    assert!(refusals("0", 1024).is_empty());
    assert!(refusals("1 skip_block_zeroing", 64 + 181).is_empty());
    assert_eq!(
        refusals("1 skip_block_zeroing", 64 + 190),
        [
            "the thin pool my-vg/pool has 200 MiB free, but /dev/x would take 190 MiB and a reserve \
             of 19 MiB. A full pool fails the writes to all its volumes: run lvextend --size +9M \
             my-vg/pool. A store must be written in full because this pool does not clear new \
             chunks. To keep it thin instead, run lvchange --zero y my-vg/pool"
        ]
    );
}

#[test]
fn zeroes_over_the_chunks_of_a_snapshot_need_space_unless_a_discard_removes_those() {
    let demand_mib = |features, shared_chunks, old_mib: u64| {
        let mut machine = Machine::new(features);
        machine.shared_chunks = shared_chunks;
        let found = machine.examine("data", true);
        let demands = found.zeroing(Path::new("/dev/x"), 80 * MIB, old_mib * MIB);
        demands.unwrap().iter().map(|d| d.bytes / MIB).sum::<u64>()
    };
    let (raw, ten_mib) = ("1 skip_block_zeroing", Some(160));
    assert_eq!(demand_mib(raw, Some(0), 0), 16);
    assert_eq!(demand_mib(raw, ten_mib, 0), 26);
    assert_eq!(demand_mib(raw, None, 0), 80, "unknown chunks are shared");
    assert_eq!(demand_mib(raw, None, 64), 16, "growth leaves the old part");
    assert_eq!(demand_mib("0", ten_mib, 0), 0);
    assert_eq!(demand_mib("1 ignore_discard", ten_mib, 0), 10);
}

#[test]
fn demands_add_up_in_a_pool_but_not_beyond_their_volume() {
    let mut machine = Machine::new("0");
    machine.map("full", ["thin", "pool 2", "1892352 2097151"], &["pool"]);
    let demand = |name, file: &str| {
        let found = machine.examine(name, false);
        found.filling(Path::new(file), 160 * MIB, 10 * MIB)
    };
    // The volume `full` lacks only 100 MiB.
    assert_eq!(
        shortages(&[demand("full", "a"), demand("full", "b")].concat()),
        []
    );
    assert_eq!(shortages(&demand("data", "c")), []);
    let found = shortages(&[demand("full", "a"), demand("data", "c")].concat());
    let text = found[0].warning();
    assert!(text.contains("a, c can take another 250 MiB"), "{text}");
}

#[test]
fn data_is_found_in_runs_of_aligned_units() {
    const UNIT: u64 = UNIT_BYTES;
    let find = |places: &[u64]| {
        let mut data = vec![0; 4 * UNIT as usize];
        for place in places {
            data[(place - 4096) as usize] = 1;
        }
        first_data(&data, 4096)
    };
    assert_eq!(find(&[]), None);
    assert_eq!(find(&[UNIT - 1, 2 * UNIT]), Some(4096..UNIT));
    assert_eq!(find(&[UNIT, 3 * UNIT - 1]), Some(UNIT..3 * UNIT));
    assert_eq!(find(&[4 * UNIT + 4095]), Some(4 * UNIT..4 * UNIT + 4096));
    assert_eq!(first_data(&[], 0), None);
}
