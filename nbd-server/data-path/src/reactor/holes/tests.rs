use std::os::unix::fs::FileExt;

use repl_nbd::EXTENTS_MAX;

use super::*;

const BLOCK: u64 = BLOCK_BYTES_U64;
const HOLE: u32 = STATE_HOLE | STATE_ZERO;

/// A fake store with one flag for each 512-byte sector: `true` for data, `false` for a hole.
struct Sectors(Vec<bool>);

impl Sparse for Sectors {
    fn data_from(&self, from: u64) -> Result<Option<u64>, Errno> {
        let found = (from / 512..self.0.len() as u64).find(|&at| self.0[at as usize]);
        Ok(found.map(|at| (at * 512).max(from)))
    }

    fn hole_from(&self, from: u64) -> Result<u64, Errno> {
        let found = (from / 512..self.0.len() as u64).find(|&at| !self.0[at as usize]);
        Ok(found.map_or(self.0.len() as u64 * 512, |at| (at * 512).max(from)))
    }
}

/// A fake store that does not support SEEK_DATA and SEEK_HOLE.
struct Unsupported;

impl Sparse for Unsupported {
    fn data_from(&self, _: u64) -> Result<Option<u64>, Errno> {
        Err(Errno::EINVAL)
    }

    fn hole_from(&self, _: u64) -> Result<u64, Errno> {
        Err(Errno::EINVAL)
    }
}

fn question(offset: u64, len: u64, cover: &[(u64, u64, Contents)]) -> Question {
    let part = |&(start, blocks, contents): &(u64, u64, Contents)| Unapplied {
        start,
        blocks,
        contents,
    };
    Question {
        client: 0,
        volume: VolumeId(0),
        offset,
        len,
        one: false,
        cover: cover.iter().map(part).collect(),
    }
}

fn extents_of(question: &Question, store: &impl Sparse) -> Vec<(u64, u32)> {
    let extents = map(question, Some(store));
    extents.iter().map(|e| (e.len, e.status)).collect()
}

fn zeroes(may_deallocate: bool) -> Contents {
    Contents::Zeroes { may_deallocate }
}

#[test]
fn without_unapplied_data_the_map_follows_the_store() {
    let store = Sectors([vec![false; 16], vec![true; 8], vec![false; 8]].concat());
    let all = question(0, 16384, &[]);
    assert_eq!(
        extents_of(&all, &store),
        [(8192, HOLE), (4096, 0), (4096, HOLE)]
    );
    // The extents of an unaligned range start and end exactly at the requested bytes.
    let odd = question(8191, 3, &[]);
    assert_eq!(extents_of(&odd, &store), [(1, HOLE), (2, 0)]);
    let tail = question(16383, 1, &[]);
    assert_eq!(extents_of(&tail, &store), [(1, HOLE)]);
}

#[test]
fn a_store_without_hole_support_is_all_data() {
    assert_eq!(
        extents_of(&question(7, 100_000, &[]), &Unsupported),
        [(100_000, 0)]
    );
    let nothing: Option<&Unsupported> = None;
    let extents = map(&question(0, 512, &[]), nothing);
    assert_eq!((extents[0].len, extents[0].status), (512, 0));
}

#[test]
fn unapplied_changes_override_the_holes_of_the_store() {
    let store = Sectors(vec![false; 8 * 64]);
    let cover = [
        (1, 1, Contents::Anything),
        (2, 2, zeroes(true)),
        (5, 1, zeroes(false)),
        (6, 1, Contents::Anything),
    ];
    let block = BLOCK;
    let all = question(0, 8 * block, &cover);
    let expected = [
        (block, HOLE),
        (block, 0),
        (3 * block, HOLE),
        (block, STATE_ZERO),
        (block, 0),
        (block, HOLE),
    ];
    assert_eq!(extents_of(&all, &store), expected);
    // An unapplied part that extends beyond both ends of the range is clipped.
    let part = question(BLOCK + 100, 100, &cover[..1]);
    assert_eq!(extents_of(&part, &store), [(100, 0)]);
    let one = Question { one: true, ..all };
    assert_eq!(extents_of(&one, &store), [(block, HOLE)]);
}

#[test]
fn a_map_ends_with_a_full_list_of_unapplied_parts() {
    let store = Sectors(vec![false; 8 * 1000]);
    let cover: Vec<_> = (0..COVER_MAX as u64)
        .map(|at| (2 * at, 1, Contents::Anything))
        .collect();
    let extents = extents_of(&question(0, 1000 * BLOCK, &cover), &store);
    let bytes: u64 = extents.iter().map(|&(len, _)| len).sum();
    assert_eq!(bytes, (2 * COVER_MAX as u64 - 1) * BLOCK);
    assert_eq!(extents.len(), 2 * COVER_MAX - 1);
}

#[test]
fn a_map_has_a_bound_and_can_be_continued() {
    let store = Sectors((0..4096).map(|at| at % 2 == 0).collect());
    let (mut at, mut seen) = (0, 0);
    while at < 4096 * 512 {
        let extents = extents_of(&question(at, 4096 * 512 - at, &[]), &store);
        assert!((1..=EXTENTS_MAX).contains(&extents.len()));
        for (len, status) in extents {
            assert_eq!((len, status), (512, if seen % 2 == 0 { 0 } else { HOLE }));
            at += len;
            seen += 1;
        }
    }
    assert_eq!(seen, 4096);
}

#[test]
fn the_largest_range_does_not_overflow() {
    let store = Sectors(vec![]);
    let most = u64::MAX >> 1;
    let all = question(0, most, &[]);
    assert_eq!(extents_of(&all, &store), [(most, HOLE)]);
    let far = question(most, most, &[]);
    assert_eq!(extents_of(&far, &Unsupported), [(most, 0)]);
}

#[test]
fn the_mapper_serves_all_connections_from_a_real_file() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("store");
    let file = File::create(&path).unwrap();
    file.set_len(4 << 20).unwrap();
    file.write_all_at(&[1; 4096], 1 << 20).unwrap();
    let bell = Arc::new(EventFd::new().unwrap());
    let mapper = Mapper::start(&[Some(path)], &bell).unwrap();
    for client in 0..CLIENTS_MAX as u32 {
        let question = question(0, 4 << 20, &[(256, 4, Contents::Anything)]);
        mapper.ask(Question { client, ..question });
    }
    let mut clients = Vec::new();
    while clients.len() < CLIENTS_MAX {
        bell.read().unwrap();
        while let Some(Mapped { client, extents }) = mapper.answered() {
            let sum: u64 = extents.iter().map(|e| e.len).sum();
            assert_eq!(sum, 4 << 20);
            // File systems differ in the holes that they report, but data must never appear as a
            // hole.
            let mut at = 0;
            for extent in &*extents {
                let to = at + extent.len;
                let overlaps = at < (1 << 20) + 4096 && to > 1 << 20;
                assert!(extent.status == 0 || !overlaps, "{extents:?}");
                at = to;
            }
            clients.push(client);
        }
    }
    clients.sort_unstable();
    assert_eq!(clients, (0..CLIENTS_MAX as u32).collect::<Vec<_>>());
}
