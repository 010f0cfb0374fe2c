#!/bin/bash
# A minimal run of the side-by-side benchmark: three nodes and QEMU's quorum mirror run one job.
# Checks that the JSON has the keys that scripts rely on, but does not judge any figure.
. "$(dirname "$0")/../../integration/real/lib.sh"
need fio qemu-nbd python3
fio --enghelp 2> /dev/null | grep -qw nbd || skip "fio was built without ioengine=nbd"
scratch

[ -x "$bin/side-by-side" ] || die "no $bin/side-by-side; build it with: cargo build --release"
REPLICATOR_PROGRAMS=$bin "$bin/side-by-side" --quick --no-memory --dir "$T" --volume-mib 32 --system repld-3 --system qemu-quorum \
    --job randwrite-4k-qd32-flush --json "$T/results.json" --svg "$T/chart.svg" > "$T/page.md" 2> "$T/side-by-side.log" ||
    die "side-by-side"
python3 - "$T/results.json" << 'P' || die "the JSON is not as promised"
import json, sys
results = json.load(open(sys.argv[1]))
runs = {(run["system"], run["job"]): run for run in results["runs"]}
assert not results["skipped"], results["skipped"]
for system in ("repld-3", "qemu-quorum"):
    run = runs[system, "randwrite-4k-qd32-flush"]
    assert run["iops"] > 0 and run["mean_us"] > 0 and run["durable"] is True, run
    # The kernel counts processor time in ticks, so a nearly idle process may show zero.
    assert len(run["processes"]) == 3 and (run["cpu_us_per_op"] > 0 or system == "qemu-quorum"), run
P
python3 -c 'import sys, xml.dom.minidom; xml.dom.minidom.parse(sys.argv[1])' "$T/chart.svg" || die "the chart is no XML"
grep -q '^| 4 KiB random write, depth 32, a flush after each | repld, three nodes | ' "$T/page.md" || die "no row in the page"
[ -z "$(ls -d "$T"/sbs-* 2> /dev/null)" ] || die "it left something behind"
say "both did the job; JSON, page and chart are there"
