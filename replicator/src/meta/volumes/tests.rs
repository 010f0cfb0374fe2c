use super::*;

fn name(text: &str) -> Name {
    Name::from(text).unwrap()
}

fn two() -> Volumes {
    let none = Volumes::default();
    let one = none.with(name("db"), 8 << 20).unwrap();
    one.with(name("recordings"), 4096).unwrap()
}

fn bytes(volumes: &Volumes) -> [u8; Volumes::BYTES] {
    let mut bytes = [0; Volumes::BYTES];
    volumes.write(&mut bytes);
    bytes
}

#[test]
fn the_encoding_matches_the_golden_bytes() {
    let bytes = bytes(&two().without("db").unwrap());
    assert_eq!(&bytes[..8], [2, 0, 1, 0, 0, 0, 0, 0]);
    assert!(bytes[8..80].iter().all(|&b| b == 0), "a hole");
    assert_eq!(bytes[80], 10);
    assert_eq!(&bytes[81..91], b"recordings");
    assert_eq!(&bytes[144..152], [0, 16, 0, 0, 0, 0, 0, 0]);
    assert!(bytes[152..].iter().all(|&b| b == 0));
    assert_eq!(bytes.len(), 1160);
}

#[test]
fn a_volume_keeps_its_id_and_an_empty_slot_is_reused() {
    let holed = two().without("db").unwrap();
    assert_eq!(holed.find("recordings").unwrap().0, VolumeId(1));
    assert_eq!(holed.get(VolumeId(0)), None);
    let third = holed.with(name("mail"), 4096).unwrap();
    assert_eq!(third.find("mail").unwrap().0, VolumeId(0));
    assert_eq!(third.find("recordings").unwrap().0, VolumeId(1));
    assert_eq!(Volumes::read(&bytes(&third)), Some(third));
}

#[test]
fn the_shrunk_flag_is_permanent() {
    let grown = two().resized("db", 9 << 20).unwrap();
    assert!(!grown.shrunk && grown.covers(&two()) && !two().covers(&grown));
    let shrunk = grown.resized("db", 8 << 20).unwrap();
    assert!(shrunk.shrunk && shrunk.resized("db", 9 << 20).unwrap().shrunk);
}

#[test]
fn invalid_tables_and_changes_are_rejected() {
    assert_eq!(two().resized("db", 4095), Err(VolumesError::Size));
    assert_eq!(two().resized("nothing", 4096), Err(VolumesError::Unknown));
    assert_eq!(two().with(name("db"), 4096), Err(VolumesError::Exists));
    let second = bytes(&two())[80..152].to_vec();
    for (what, at, new) in [
        ("more than there is place for", 0, &[17u8][..]),
        ("a name longer than its field", 8, &[64]),
        ("no name", 8, &[0]),
        ("a name that is no text", 9, &[0xff]),
        ("no size", 72, &[0; 8]),
        (
            "a size that nothing has",
            72,
            &[0, 0xf0, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff],
        ),
        ("two of one name", 8, &second),
    ] {
        let mut bytes = bytes(&two());
        bytes[at..at + new.len()].copy_from_slice(new);
        assert_eq!(Volumes::read(&bytes), None, "{what}");
    }
    let mut full = Volumes::default();
    for n in 0..VOLUMES_MAX {
        full = full.with(name(&format!("v{n}")), 4096).unwrap();
    }
    assert_eq!(full.with(name("more"), 4096), Err(VolumesError::Full));
}
