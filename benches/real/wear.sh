#!/bin/bash
# Counts the bytes that a quiet Asterisk with MariaDB writes to each host's disk, as "replctl protect"
# leaves them. The counts include the journal of the disk's own ext4, and hardly depend on the load.
#
#   benches/real/wear.sh [--unprotected] [--seconds N]
#
# The default is 180 seconds for each row.
. "$(dirname "$0")/../../integration/real/lib.sh"
. "$here/asterisk/site.sh"
seconds=180 machines=(pbx-a pbx-b pbx-w)
while [ $# -gt 0 ]; do
    case $1:${2:-} in
        --seconds:[1-9]*) seconds=$2 && shift ;;
        --unprotected:*) machines=(pbx-a) ;;
        *) echo "usage: wear.sh [--unprotected] [--seconds N]" >&2; exit 2 ;;
    esac
    shift
done
need_site
keep_in_memory
make_site wear "${machines[@]}"
make_disks
boot_site
! is_cluster || wait_for 30 "the cluster is ok" site_is_ok

# Prints the written sectors of each host's disk.
sectors() {
    local n
    for n in $(hosts); do awk '{ print $7 }' "/sys/dev/block/$(mountpoint -d "$T/$n/disk")/stat"; done
}
# row LABEL
row() {
    sectors > "$T/sectors"
    sleep "$seconds"
    sectors | paste "$T/sectors" - | awk -v label="$1" -v seconds="$seconds" \
        '{ cells = cells sprintf(" %.0f |", ($2 - $1) * 512 / 1e6 * 86400 / seconds) } END { print "| " label " |" cells }'
}

# The kernel keeps the writes of the start in its cache for 35 s, and so does the disk's file system.
sleep 75
echo "| MB a day | $(hosts | paste -sd '|' | sed 's/|/ | /') |"
echo "|---|$(hosts | sed 's/.*/--:|/' | tr -d '\n')"
row idle
run pbx-a "systemd-run -q sh -c 'while sleep 1; do printf \"%0100d\n\" 0 >> /var/log/asterisk/scanner; done'"
row "one log line a second"
! is_cluster || site_is_ok || die "the cluster is not ok"
