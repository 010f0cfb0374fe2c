use super::*;

const HISTORY: HistoryId = HistoryId(0x0a0b_0c0d << 96 | 1);

fn mark(n: u64) -> FenceMark {
    FenceMark::checked(n).unwrap()
}

fn encoded(table: &WriteLeases) -> [u8; WriteLeases::BYTES] {
    let mut bytes = [0; WriteLeases::BYTES];
    table.write(&mut bytes);
    bytes
}

/// A table with an ended, an active and a provisional lease.
pub(crate) fn example() -> WriteLeases {
    let mut table = WriteLeases::default();
    for (slot, owner, at) in [(0, "a", 0), (1, "b", 0x4102), (15, "a", 2)] {
        table.grant(VolumeId(slot), HISTORY, (owner, mark(at)), 0xff11_2233);
    }
    table.set_state(VolumeId(0), LeaseState::Ended);
    table.set_state(VolumeId(15), LeaseState::Provisional);
    table
}

#[test]
fn the_encoding_matches_the_golden_bytes() {
    let bytes = encoded(&example());
    let hex = |bytes: &[u8]| bytes.iter().map(|b| format!("{b:02x}")).collect::<String>();
    // The CRCs of "a" and "b" are e8b7be43 and 71beeff9.
    assert_eq!(hex(&bytes[..12]), "0100000033221143beb70000");
    assert_eq!(hex(&bytes[12..24]), "02000000332211f9efbe0241");
    assert!(bytes[24..180].iter().all(|b| *b == 0));
    assert_eq!(hex(&bytes[180..]), "0300000033221143beb702800d0c0b0a");
    assert_eq!(WriteLeases::read(&bytes), Some(example()));
    assert_eq!(encoded(&WriteLeases::default()), [0; WriteLeases::BYTES]);
}

#[test]
fn impossible_leases_are_rejected() {
    let mut bytes = encoded(&example());
    bytes[12] = 0;
    assert_eq!(WriteLeases::read(&bytes), None, "no number");
}

#[test]
fn the_fourth_state_is_a_rewind() {
    let mut bytes = encoded(&example());
    bytes[11] = 0xc0;
    let table = WriteLeases::read(&bytes).unwrap();
    assert!(table.get(VolumeId(0)).is_rewinding());
    assert_eq!(encoded(&table), bytes);
}

#[test]
fn numbers_rise_across_volumes_and_never_wrap() {
    let mut table = example();
    let grant = |table: &mut WriteLeases| table.grant(VolumeId(0), HISTORY, ("a", mark(0)), 7);
    assert_eq!(grant(&mut table).unwrap().number, LeaseNumber(4));
    table.slots[1].number = LeaseNumber(u32::MAX);
    assert_eq!(grant(&mut table), None);
}

#[test]
fn an_ended_lease_never_returns() {
    let mut table = example();
    table.set_state(VolumeId(0), LeaseState::Active);
    assert_eq!(table, example());
}

#[test]
fn only_a_newer_mark_fences_a_lease() {
    for granted in [2, (1 << 14) - 2, 1 << 40] {
        let mut table = WriteLeases::default();
        table.grant(VolumeId(0), HISTORY, ("a", mark(granted)), 7);
        let fences = |at| table.get(VolumeId(0)).is_fenced_by(mark(at));
        let around = [granted - 1, granted, granted + 1, granted + 2].map(fences);
        assert_eq!(around, [false, false, true, true], "{granted}");
    }
}
