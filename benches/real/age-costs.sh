#!/bin/bash
# Runs each job of "cargo age-costs" once, with a small journal. No job may move more bytes on an aged
# or a larger cluster.
. "$(dirname "$0")/../../integration/real/lib.sh"
need_root
need losetup mkfs.ext4 nbdfuse restic /usr/bin/python3
[ -x "$bin/age-costs" ] || die "no $bin/age-costs; build it with: cargo build --release"
"$bin/age-costs" --programs "$bin" --rounds 1 --ignore-time --gib 4,64 --journal-mib 256
