# shellcheck shell=bash disable=SC2154,SC2034
# A real DRBD 8.4 pair with an XFS, and repl-witness on the host, for the from-drbd scripts. Source this
# file after lib.sh.
. "$here/drbd/drbd-guests.sh"
ls /usr/lib/uml/modules/*/kernel/drivers/block/drbd/drbd.ko > /dev/null 2>&1 || skip "no drbd.ko for User-mode Linux"

witness() { "$bin/repl-witness" --dir "$T/witness" "$@"; }
"$bin/repl-witness" --dir "$T/witness" serve > "$T/witness.log" 2>&1 &
witness_pid=$!
at_end "kill -KILL $witness_pid"

is_synced() { on pbx-a "grep -q 'cs:Connected.*ds:UpToDate/UpToDate' /proc/drbd"; }

# Interruption points: after each step of the two commands, and inside the steps that change the
# disks' owner.
switch_points=("after systemctl disable drbd" "after systemctl stop" "after umount" "after drbdadm secondary" "after drbdadm down"
    "before drbdadm -- --force wipe-md" "after drbdadm -- --force wipe-md" "before systemctl enable --now" "after systemctl enable --now"
    "before blockdev" "before mount -t" "after mount -t" "after systemctl start")
back_points=("after systemctl stop" "after umount" "before systemctl disable --now" "after systemctl disable --now" "before drbdmeta*restore-md"
    "after drbdmeta*restore-md" "after drbdadm adjust" "after drbdadm primary" "after mount -t" "after systemctl start" "after systemctl enable drbd")

# The disks have different paths and sizes, and DRBD occupies repld's default port.
cat > "$T/files/drbd.conf" << END
global { usage-count no; }
resource r0 {
    net { protocol C; connect-int 1; ping-int 2; ping-timeout 50; }
    disk { c-plan-ahead 0; resync-rate 200M; }
    device /dev/drbd0;
    meta-disk internal;
    on pbx-a { disk /dev/ubda; address 10.77.0.1:7789; }
    on pbx-b { disk /dev/ubdb; address 10.77.0.2:7789; }
}
END
add_guest pbx-a ubda 52
add_guest pbx-b ubdb 48

for n in pbx-a pbx-b; do run $n "drbdadm down r0; drbdadm create-md --force r0 && drbdadm up r0 && systemctl enable drbd.service"; done
wait_for 30 "DRBD connects" on pbx-a "grep -q cs:Connected /proc/drbd"
# The three variables let mkfs.xfs make a file system this small.
accepted pbx-a "drbdadm new-current-uuid --clear-bitmap r0 && drbdadm primary r0 &&
    TEST_DIR=1 TEST_DEV=1 QA_CHECK_FS=1 mkfs.xfs -q -K /dev/drbd0 && blockdev --getsize64 /dev/drbd0"
bytes=$(tail -n 1 "$T/said.log")

# prepare: follows the guide up to the switch
prepare() {
    on pbx-a "replctl init pbx --from-drbd r0 --repl-witness pbx-w=10.77.0.254" > "$steps" || die "init"
    ! grep -q '^replctl: .*\(in use\|blank\)' "$steps" || die "init warns that DRBD uses its disks"
    run pbx-b "$(init_for_others < "$steps")"
    for n in pbx-a pbx-b; do
        on $n "printf '\n[policy]\nmemory = \"64MiB\"\ndisk_timeout_ms = 30000\nlease_ms = 3000\n' >> /etc/replicator/pbx.toml; sync; cat /etc/replicator/pbx.toml" > "$T/$n.toml"
    done
    cmp "$T/pbx-a.toml" "$T/pbx-b.toml" && grep -q '10.77.0.2:7790' "$T/pbx-a.toml" || die "the configs differ, or have DRBD's port"
    on pbx-a "replctl certs witness" | witness add > /dev/null || die "the enrolment"
}
