# shellcheck shell=bash disable=SC2154,SC2034
# Up to five hosts with real DRBD 9, which has a majority quorum and promotes on a mount. Source this
# file after lib.sh.
#
#   DRBD9_MODULES=DIR   drbd.ko, handshake.ko and drbd_transport_tcp.ko for the installed User-mode Linux
#   DRBD9_UTILS=DIR     drbdadm, drbdsetup and drbdmeta, to replace the installed ones
[ -e "${DRBD9_MODULES:-/nonexistent}/drbd_transport_tcp.ko" ] || skip "DRBD9_MODULES names no folder with the modules of DRBD 9"
. "$here/drbd/drbd-guests.sh"
guest_memory=512M
cp "$DRBD9_MODULES"/*.ko "$T/files/"
if [ -n "${DRBD9_UTILS:-}" ]; then
    mkdir "$T/files/utils" && cp "$DRBD9_UTILS"/drbd{adm,setup,meta} "$T/files/utils/" || die "DRBD9_UTILS is incomplete"
fi

# on_each "HOST..." COMMAND
on_each() {
    local n
    for n in $1; do run "$n" "$2"; done
}
is_settled() {
    on "$1" "[ \$(drbdadm cstate r0 | grep -cx Connected) = $((${#names[@]} - 1)) ] &&
        [ \$(drbdsetup status r0 | grep -c disk:UpToDate) = ${#with_disk[@]} ] && ! drbdsetup status r0 | grep -q replication:"
}
# await_copies: waits until all hosts are connected to each other, and all disks are UpToDate
await_copies() {
    local n
    for n in "${names[@]}"; do wait_for 30 "DRBD on $n has all copies" is_settled "$n"; done
}

# start_site DISKS TIEBREAKERS BOOT-UNIT [OPTION OF create-md...]: leaves the service running on pbx-a,
# and each host prepared for the move. The variable MIB changes the size of the disks.
start_site() {
    local n send sections='' all=(pbx-{a..e})
    names=("${all[@]:0:$1 + $2}") with_disk=("${all[@]:0:$1}") others=${all[*]:1:$1 + $2 - 1} boot_unit=$3
    for n in "${names[@]}"; do
        sections+="on $n { node-id $((number[$n] - 1)); address 10.77.0.${number[$n]}:7789;"
        if ((number[$n] > $1)); then sections+=" disk none; }"; else sections+=" disk /dev/ubda; }"; fi
    done
    cat > "$T/files/drbd.conf" << END
global { usage-count no; }
resource r0 {
    options { quorum majority; }
    net { connect-int 2; ping-timeout 100; socket-check-timeout 5; }
    disk { c-plan-ahead 0; resync-rate 200M; }
    device /dev/drbd0;
    meta-disk internal;
    $sections
    connection-mesh { hosts ${names[*]}; }
}
END
    for n in "${names[@]}"; do add_guest "$n" ubda "${MIB:-32}"; done
    on_each "${with_disk[*]}" "drbdadm create-md --force ${*:4} r0"
    on_each "${names[*]}" "drbdadm up r0 && systemctl enable $boot_unit"
    wait_for 30 "DRBD connects" on pbx-a "[ \$(drbdadm cstate r0 | grep -cx Connected) = $((${#names[@]} - 1)) ]"
    run pbx-a "drbdadm new-current-uuid --clear-bitmap r0/0"
    await_copies
    run pbx-a "mkfs.ext4 -q -b 4096 -E nodiscard /dev/drbd0 && mount /dev/drbd0 /srv/pbx && systemctl start -- calls"
    on pbx-a "replctl init pbx --from-drbd r0 --journal 16MiB" > "$steps" || die "init"
    on_each "${with_disk[*]:1}" "$(init_for_others < "$steps")"
    for n in "${names[@]:$1}"; do
        # The guests have no ssh.
        send=$(step "$steps" "On this host, for $n") || exit
        run "$n" "echo '$(on pbx-a "${send%% | ssh *}")' | bash -c ${send#* | ssh * }"
    done
    on_each "${names[*]}" "printf '\n[policy]\nmemory = \"64MiB\"\ndisk_timeout_ms = 30000\nlease_ms = 3000\n' >> /etc/replicator/pbx.toml; sync"
    say "DRBD $(on pbx-a "sed -n '1s/version: \([^ ]*\).*/\1/p' /proc/drbd") serves with $1 disks on ${#names[@]} hosts"
}
