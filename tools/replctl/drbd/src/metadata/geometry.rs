//! The settings that decide the size of DRBD's metadata, and so the room that it leaves for data.

use repl_base::Failure;
use serde::{Deserialize, Serialize};

/// The bitmap block of all DRBD versions before 9.3, and the default since.
pub(super) const DEFAULT_BITMAP_BLOCK_BYTES: u64 = 4096;

/// The options of `drbdadm create-md` with which a disk's metadata was made.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Geometry {
    /// The number of bitmaps. `None` stands for format 08, which always has one.
    pub(super) peers: Option<u64>,
    pub(super) bitmap_block_bytes: u64,
    pub(super) log_stripes: u64,
    pub(super) log_stripe_blocks: u64,
}

/// Returns the number behind `key` in the text of `dump-md`, also in a comment.
pub(super) fn number(dump: &str, key: &str) -> Result<u64, Failure> {
    let value = |line: &str| {
        let (name, value) = line.trim_start_matches("# ").split_once(' ')?;
        (name == key).then(|| value.trim_end_matches(';').parse().ok())?
    };
    let found = dump.lines().find_map(value);
    found.ok_or_else(|| {
        failed!("this version of DRBD is not supported: `drbdmeta dump-md` shows no {key}")
    })
}

impl Geometry {
    pub(super) fn with_peers(peers: Option<u64>) -> Self {
        Self {
            peers,
            bitmap_block_bytes: DEFAULT_BITMAP_BLOCK_BYTES,
            log_stripes: 1,
            log_stripe_blocks: 8,
        }
    }

    pub(super) fn parse(dump: &str) -> Result<Self, Failure> {
        Ok(Self {
            peers: number(dump, "max-peers").ok(),
            bitmap_block_bytes: number(dump, "bm-byte-per-bit")?,
            log_stripes: number(dump, "al-stripes")?,
            log_stripe_blocks: number(dump, "al-stripe-size-4k")?,
        })
    }

    /// Returns the arguments of `drbdmeta` that create blank metadata. Older versions lack the
    /// option for the bitmap.
    pub(super) fn create_words(self) -> Vec<String> {
        let mut words = vec!["create-md".to_owned()];
        words.extend(self.peers.map(|peers| peers.to_string()));
        words.push(format!("--al-stripes={}", self.log_stripes));
        words.push(format!(
            "--al-stripe-size-kB={}",
            self.log_stripe_blocks * 4
        ));
        if self.has_large_bitmap_block() {
            words.push(format!("--bitmap-block-size={}", self.bitmap_block_bytes));
        }
        words
    }

    pub(super) fn has_large_bitmap_block(self) -> bool {
        self.bitmap_block_bytes != DEFAULT_BITMAP_BLOCK_BYTES
    }

    /// Returns the size of the largest volume that the metadata in `dump` allows. Internal metadata
    /// begins with its bitmaps, and external metadata ends with them.
    pub(super) fn room_bytes(self, dump: &str, is_internal: bool) -> Result<u64, Failure> {
        let bitmaps_at = number(dump, "bm_offset")?;
        if is_internal {
            return Ok(bitmaps_at);
        }
        let end = number(dump, "md_offset")? + number(dump, "md_size_sect")? * 512;
        let bits = end.saturating_sub(bitmaps_at) * 8 / self.peers.unwrap_or(1).max(1);
        Ok((bits / 64 * 64).saturating_mul(self.bitmap_block_bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The lines outside the braces, as drbdmeta 9.34 prints them while DRBD runs.
    const DUMP: &str = "version \"v09\";\n\n\
        This_is_an_unclean_meta_data_dump._Don't_trust_the_bitmap.\n\
        max-peers 2;\n# md_size_sect 80\n# md_offset 33550336\n# al_offset 33517568\n\
        # bm_offset 33513472\n\nnode-id 0;\n# al-extents 1237;\nla-size-sect 65456;\n\
        bm-byte-per-bit 4096;\nla-peer-max-bio-size 1048576;\nal-stripes 1;\nal-stripe-size-4k 8;\n";

    #[test]
    fn new_metadata_gets_each_setting_of_the_old_one() {
        let words = |dump: &str| Geometry::parse(dump).unwrap().create_words().join(" ");
        assert_eq!(
            words(DUMP),
            "create-md 2 --al-stripes=1 --al-stripe-size-kB=32"
        );
        let other = DUMP
            .replace("peers 2", "peers 7")
            .replace("bit 4096", "bit 32768")
            .replace("stripes 1", "stripes 4")
            .replace("4k 8", "4k 16");
        assert_eq!(
            words(&other),
            "create-md 7 --al-stripes=4 --al-stripe-size-kB=64 --bitmap-block-size=32768"
        );
        assert!(words(&DUMP.replace("max-peers 2;", "")).starts_with("create-md --al"));
        assert!(Geometry::parse("version \"v09\";").is_err());
    }

    #[test]
    fn the_room_ends_at_internal_metadata_and_with_the_bits_of_external_metadata() {
        let geometry = Geometry::parse(DUMP).unwrap();
        assert_eq!(geometry.room_bytes(DUMP, true).unwrap(), 65456 * 512);
        let external = "# md_size_sect 80\n# md_offset 0\n# bm_offset 36864\n";
        assert_eq!(geometry.room_bytes(external, false).unwrap(), 64 << 20);
    }
}
