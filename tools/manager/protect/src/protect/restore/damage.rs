//! Decides whether a volume's file system is damaged, so that a restore may format the volume.

/// The exit code with which `mount` reports that the kernel has refused the file system.
pub(super) const MOUNT_REFUSED: i32 = 32;

/// A program that checks a file system without changing it.
#[derive(Clone, Copy, Debug)]
pub(super) enum Checker {
    Ext,
    Xfs,
}

impl Checker {
    /// Returns the program and its options.
    pub(super) fn command(self) -> (&'static str, &'static str) {
        match self {
            Self::Ext => ("e2fsck", "-fn"),
            Self::Xfs => ("xfs_repair", "-n"),
        }
    }

    /// Whether the exit code proves damage. A checker that is missing or killed proves nothing.
    pub(super) fn has_found_damage(self, code: Option<i32>, can_mount: bool) -> bool {
        match (self, code) {
            (Self::Ext, Some(4 | 12)) | (Self::Xfs, Some(1)) => true,
            // e2fsck has one code for its own errors and for an unusable superblock.
            (Self::Ext, Some(8)) => !can_mount,
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Checker::{Ext, Xfs};

    #[test]
    fn only_a_verdict_of_the_checker_permits_a_new_file_system() {
        for (checker, code, expected) in [
            (Ext, Some(4), [true, true]),
            (Xfs, Some(1), [true, true]),
            (Ext, Some(8), [false, true]),
            (Ext, Some(0), [false, false]),
            (Ext, None, [false, false]),
            (Xfs, Some(4), [false, false]),
            (Xfs, Some(127), [false, false]),
        ] {
            let found = [true, false].map(|can_mount| checker.has_found_damage(code, can_mount));
            assert_eq!(found, expected, "{checker:?}, {code:?}");
        }
    }
}
