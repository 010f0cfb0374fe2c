# shellcheck shell=bash disable=SC2154,SC2034
# The three sites of phone-system.sh. In each, the phone system runs on pbx-a.

volume_size=1GiB
read -ra processors < <(/usr/bin/python3 -Sc 'import os; print(*sorted(os.sched_getaffinity(0)))')

# make_system SYSTEM: creates the machines in $top/SYSTEM, which are still off
make_system() {
    local machines=(pbx-a) n
    [ "$1" = local ] || machines+=(pbx-b)
    [ "$1" != repld ] || machines+=(pbx-w)
    # The name of the directory is also that of a control group, so it must be unique.
    T=$top/$1-${top##*-}
    mkdir "$T" && ln -s "$T" "$top/$1"
    make_site "phone-system-$1" "${machines[@]}"
    for n in $(hosts); do
        [ -z "$is_native" ] || continue
        give_own_kernel "$n"
        give_disk "$n"
        fit_into_guest "$n"
    done
    T=$top
}

# give_disk HOST: User-mode Linux's own disks ignore flushes, so qemu-storage-daemon serves this one
give_disk() {
    local file=$T/$1/data.disk socket=$T/$1/disk.socket
    dd if=/dev/zero of="$file" bs=4M count=1024 oflag=direct status=none || die "no room for the disks"
    qemu-storage-daemon --blockdev "driver=file,node-name=disk,filename=$file,cache.direct=on,aio=io_uring" \
        --export "type=vhost-user-blk,id=disk,node-name=disk,writable=on,addr.type=unix,addr.path=$socket" > "$T/$1-disk.log" 2>&1 &
    at_end "kill $!"
    wait_for 10 "the disk of $1 is there" test -S "$socket"
}

mkfs='mkfs.ext4 -q -E nodiscard,lazy_itable_init=0,lazy_journal_init=0'

# start_system SYSTEM
start_system() {
    local n
    [ "$1" != repld ] || { without_phone_system pbx-w && power_on pbx-w; }
    [ "$1" != drbd ] || without_phone_system pbx-b
    power_on_processor pbx-a "${processors[0]}" &
    [ "$1" = local ] || power_on_processor pbx-b "${processors[-1]}" || exit
    wait $! || exit
    for n in $(hosts); do
        set_up_odbc "$n"
        put "$n" /usr/bin "$(command -v restic)"
        outside tc qdisc add dev "$n-0" root tbf rate 1gbit burst 256k latency 50ms || skip "no tbf"
        [ -z "$is_native" ] || continue
        # The repository is outside the guest, like one on a share.
        run "$n" "printf 'export %s\\n' RESTIC_REPOSITORY=/share/restic RESTIC_PASSWORD=secret | install -D -m600 /dev/stdin /etc/replicator/restic.env"
        # With these limits a small copy is written back like one that exceeds the memory.
        run "$n" "sysctl -q vm.dirty_background_bytes=$((16 << 20)) vm.dirty_bytes=$((64 << 20)) &&
            modprobe virtio_blk && echo 'write back' > /sys/block/vda/cache_type"
    done
    set_up_asterisk pbx-a
    "start_$1"
    run pbx-a "dd if=/dev/urandom of=/var/spool/asterisk/old-recordings bs=1M count=100 conv=fsync status=none"
    active=pbx-a
    wait_for 60 "Asterisk answers" on pbx-a "asterisk -rx 'core waitfullybooted' > /dev/null 2>&1"
    takes_calls first
    # A busy CPU serves a real-time Asterisk first, which changes every figure.
    on pbx-a "cat /proc/\$(systemctl show -P MainPID asterisk)/stat" |
        awk '{ print "the scheduling policy", $41, "with the real-time priority", $40, "and the niceness", $19 }' > "$T/priority"
}

# power_on_processor HOST NUMBER: a guest has one processor, and so does a native host
power_on_processor() (
    [ -z "$is_native" ] || taskset -pc "$2" $BASHPID > /dev/null
    PROCESSOR=$2 power_on "$1"
)

# start_on DEVICE: moves the phone system's files to that device. A native host has a directory on this
# machine's disk there.
start_on() {
    [ -n "$is_native" ] || run pbx-a "$mkfs $1 $volume_size && mount $1 /var/lib/replicator"
    set_up_single_host
    run pbx-a "sed -i 's/^bind.*/bind = $address/' /etc/asterisk/pjsip.conf && systemctl start asterisk"
    [ -n "$is_native" ] || run pbx-a ". /etc/replicator/restic.env && restic init"
}
start_local() { volume_size=1G start_on /dev/vda; }

# DRBD has protocol C, and the buffer sizes that its guide recommends. It does not encrypt.
start_drbd() {
    local n
    for n in pbx-a pbx-b; do
        put $n /usr/lib/drbd /lib/drbd/drbdsetup-84
        put $n /usr/sbin "$(command -v drbdmeta)"
    done
    drbd_side pbx-a 10.0.0.1 10.0.0.2
    drbd_side pbx-b 10.0.0.2 10.0.0.1
    wait_for 30 "DRBD connects" on pbx-a "grep -q cs:Connected /proc/drbd"
    run pbx-a "/usr/lib/drbd/drbdsetup-84 new-current-uuid 0 --clear-bitmap && /usr/lib/drbd/drbdsetup-84 primary 0"
    volume_size=1G start_on /dev/drbd0
}
drbd_side() {
    run "$1" "set -e; PATH=\$PATH:/usr/lib/drbd; modprobe drbd; mkdir -p /var/lib/drbd
        drbdmeta --force 0 v08 /dev/vda internal create-md
        drbdsetup-84 new-resource pbx; drbdsetup-84 new-minor pbx 0 0; drbdsetup-84 attach 0 /dev/vda /dev/vda internal
        drbdsetup-84 connect pbx ipv4:$2:7788 ipv4:$3:7788 --protocol=C --max-buffers=8000 --max-epoch-size=8000"
}

start_repld() {
    local n
    for n in pbx-a pbx-b; do [ -n "$is_native" ] || run $n "$mkfs /dev/vda && mount /dev/vda /var/lib/replicator"; done
    protect_site
    if [ -z "$is_native" ]; then
        # The verdict wants both hosts to see the same repository.
        run pbx-a "replctl backup --enable"
        cp -a "$T/pbx-a/share/restic" "$T/pbx-b/share/"
        run pbx-b "replctl backup --enable"
    fi
    wait_for 30 "the cluster is ok" is_healthy repld
    [ -n "$is_native" ] || run pbx-a "grep '^/dev/nbd.* /var/lib/mysql ' /proc/mounts"
    run pbx-a "grep '^.undo' /etc/replicator/pbx.toml && test -s /etc/replicator/pbx.secret"
}

# is_healthy SYSTEM: whether pbx-a serves, and every write still goes to pbx-b
is_healthy() {
    case $1 in
        drbd) on pbx-a "grep -q 'cs:Connected.*ds:UpToDate/UpToDate' /proc/drbd" ;;
        repld) site_is_ok && grep -q 'pbx-a serves' "$T/status.log" ;;
    esac
}
