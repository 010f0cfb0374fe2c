#!/bin/bash
# Runs steps 2 to 5 of docs/guides/pbx.md on a cluster that is set up as docs/guides/install.md
# leaves it: one volume, formatted and mounted. pbx.sh runs the other steps.
. "$(dirname "$0")/../console.sh"
. "$here/cluster-page.sh"
need wipefs blkid setpriv kamailio rtpengine redis-server
ls /usr/share/kamailio/postgres/*.sql > /dev/null 2>&1 || skip "no package kamailio-postgres-modules"
ls /usr/lib/postgresql/*/bin/postgres > /dev/null 2>&1 || skip "no PostgreSQL server"
page=$guides/pbx.md
pbx=$(realpath "$here/../../tools/manager/pbx")

# printed_here HOST LANGUAGE NAME: prints a block of the page, with this test's paths and sizes
printed_here() {
    block "$2" "$3" | sed "s|/dev/nbd|$T/$1/disk|; s|/usr/lib/replicator/pbx|$pbx|; s/256GiB/64MiB/"
}
# step HOST NAME: runs a block of the page
step() {
    local commands
    commands=$(printed_here "$1" sh "$2") && [ -n "$commands" ] || die "pbx.md has no step $2"
    accepted "$1" "set -e; $commands"
}

install_cluster "${names[@]}"
step pbx-a empty
for n in "${names[@]}"; do printed_here "$n" toml volumes >> "$T/$n/etc/replicator/pbx.toml"; done
for n in pbx-b pbx-c pbx-a; do step $n adjust; done
expect_text "volume recordings is new"
for n in "${names[@]}"; do step "$n" restart; done
for n in "${names[@]}"; do
    {
        block sh env
        printf '%s\n' "DATA_DEVICE=$T/$n/disk0" "RECORDINGS_DEVICE=$T/$n/disk1"
    } > "$T/$n/etc/replicator/pbx.env"
done
step pbx-a setup
# The health is not checked: without step 6 it turns to degraded after a grace period.
wait_for 30 "only auto-failover is missing" holds pbx-a "" \
    '[f["code"] for f in s["findings"] if f["severity"] != "notice" or f["code"] == "no-auto-failover"] == ["no-auto-failover"]'
wait_for 30 "both Secondaries are up to date" holds pbx-a "" \
    'all(p["connection"] == "Connected" and p["disk_state"] == "UpToDate" for p in s["peers"])'

say "another host finds the database and the directory for recordings"
run pbx-a "replctl demote"
serve pbx-b
run pbx-b "mount $T/pbx-b/disk0 /srv/pbx && test -s /srv/pbx/postgresql/PG_VERSION"
run pbx-b "replctl attach recordings $T/pbx-b/disk1 && mount -o X-mount.mkdir $T/pbx-b/disk1 /srv/recordings"
run pbx-b "test -d /srv/recordings/pcaps"
