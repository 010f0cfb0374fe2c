# shellcheck shell=sh disable=SC2154,SC2034
# The sides of the race. PROGRAM_start sets $device, and PROGRAM_stop frees the disks. DRBD and repld also
# set $status, which contains $in_sync or $resyncing, and can lose and regain their standby.

volume_mib=256

if [ "$side" = raw ]; then program=repld; else program=$side; fi

# takes_part ROW: DRBD 8.4 has only two hosts, and the floor serves one request at a time
takes_part() {
    case $side:$1 in
        drbd:three) false ;;
        drbd:* | raw:* | repld:* | *:nvme | *:sata | *:cloud | *:write | *:read | *:mib) true ;;
        *) false ;;
    esac
}

# start_site JOURNAL-MIB LINK DISK-A DISK-B [DISK-C]: without a third disk, c is a witness
start_site() {
    journal_mib=$1 third_disk=${5:-}
    add_link "$2"
    add_disk a "$3"
    add_disk b "$4"
    add_disk c "${5:-instant}"
    "${program}_start"
}

end_site() {
    ! grep -q ' /mnt ' /proc/mounts || within 10 umount /mnt
    "${program}_stop"
    remove_hardware
}

# make_ext4 DEVICE DIRECTORY [SIZE]: leaves the kernel nothing to initialize during a measurement
make_ext4() {
    mkdir -p "$2"
    quietly mkfs.ext4 -q -F -b 4096 -I 256 -m 1 -N 1024 -J size=16 -E nodiscard,lazy_itable_init=0,lazy_journal_init=1 "$1" ${3:+"$3"}
    must mount -t ext4 -o noatime "$1" "$2"
}

await_sync() { [ -z "${status:-}" ] || must load await "$status" "$in_sync"; }

# Waits for the deferred writes. After a mark, undo must save every overwritten block again.
settle() {
    sync
    [ "$side" != repld ] || must ask mark ',"name":"settled"'
    sleep 10
}

has_size() { [ "$(cat /sys/block/nbd0/size)" = $(($1 * 2048)) ]; }
floor_start() {
    device=/dev/nbd0
    echo none > /sys/block/nbd0/queue/scheduler
    echo 128 > /sys/block/nbd0/queue/max_sectors_kb
    mirror /dev/disk-a /dev/disk-b "$port_b" $volume_mib &
    mirror_pid=$!
    within 10 has_size $volume_mib
}
floor_stop() {
    kill $mirror_pid
    within 10 has_size 0
}

# drbd_host MINOR HOST PORT PEER-PORT: the options are those of the chapter "Optimizing DRBD
# throughput" in the User's Guide. It allows turning off flushes only without a volatile cache.
# A resync may fill the link, like that of repld; by default it would fall to 250 KiB/s beside commits.
drbd_host() {
    if has_cache "$2"; then flushes=yes; else flushes=no; fi
    quietly drbdmeta --force "$1" v08 "/dev/disk-$2" internal create-md
    must drbdsetup-84 new-resource "$2"
    must drbdsetup-84 new-minor "$2" "$1" 0
    must drbdsetup-84 attach "$1" "/dev/disk-$2" "/dev/disk-$2" internal --al-extents=3389 --disk-barrier=no --disk-flushes=$flushes \
        --c-plan-ahead=0 --resync-rate=120M --c-min-rate=0
    must drbdsetup-84 connect "$2" "ipv4:127.0.0.1:$3" "ipv4:127.0.0.1:$4" --protocol=C --max-buffers=8000 --max-epoch-size=8000 --sndbuf-size=0
}
drbd_start() {
    device=/dev/drbd0 status=/proc/drbd resyncing=SyncSource in_sync='cs:Connected ro:Primary/Secondary ds:UpToDate/UpToDate'
    must modprobe drbd usermode_helper=/bin/true
    drbd_host 0 a "$port_a" "$port_b"
    drbd_host 1 b "$port_b" "$port_a"
    for minor in 0 1; do must load await $status "$minor: cs:Connected"; done
    must drbdsetup-84 new-current-uuid 0 --clear-bitmap
    within 10 drbdsetup-84 primary 0
    await_sync
}
drbd_stop() { for host in a b; do must drbdsetup-84 down $host; done; }
drbd_lose_standby() { drop_packets "$port_a" "$port_b"; }
drbd_regain_standby() { pass_packets; }

# ask VERB [FIELDS]: sends a request to the active host, which is much cheaper than a start of replctl
ask() {
    load ask $status "{\"verb\":\"$1\",\"timeout_ms\":5000${2:-}}" > /tmp/answer.log && ! grep -q '"error"' /tmp/answer.log
}
ctl() { quietly replctl --config /run/pbx/pbx.toml --node "$@"; }

# sequence NAME: prints that record number of the active host
sequence() { must ask status && sed "s/.*\"seq\":{[^}]*\"$1\":\([0-9]*\).*/\1/" /tmp/answer.log; }

# The side "repld" has the undo file and the secret of "replctl protect", and files on ext4.
repld_storage() {
    printf '[journal]\nsize = "%sMiB"\n[undo]\nsize = "%sMiB"\n' "$journal_mib" $((volume_mib * 13 / 10))
    printf '[[volume]]\nname = "data"\nsize = "%sMiB"\n' $volume_mib
}
repld_prepare() {
    ctl a certs new
    for host in a b c; do make_ext4 /dev/disk-$host /hosts/$host; done
}

# The side "raw" has neither TLS nor undo. Its journal, store and data_dir are partitions of the one disk.
raw_storage() {
    printf '[tls]\ninsecure = true\n[journal]\nsize = "%sMiB"\ndevice = "/dev/disk-%%n1"\n' "$journal_mib"
    printf '[[volume]]\nname = "data"\nsize = "%sMiB"\nstore = "/dev/disk-%%n2"\n' $volume_mib
}
raw_prepare() {
    sectors=$((340 * 2048))
    for host in a b c; do
        for n in 1 2 3; do must addpart /dev/disk-$host $n $(((n - 1) * sectors)) $sectors; done
        make_ext4 /dev/disk-${host}3 /hosts/$host
    done
}

# Prints the config, with the policy that "replctl protect" adds.
repld_config() {
    printf 'resource = "pbx"\n[policy]\nlease_ms = 4500\n'
    [ -n "$third_disk" ] || echo 'continue_alone = true'
    "${side}_storage"
    printf '[[node]]\nname = "%s"\naddress = "127.0.0.1:%s"\ndata_dir = "/hosts/%%n/pbx"\nrun_dir = "/run/pbx/%%n"\n' a "$port_a" b "$port_b" c "$port_c"
    [ -n "$third_disk" ] || echo 'role = "witness"'
}
repld_start() {
    device=/dev/nbd1 status=/run/pbx/a/admin.sock resyncing=SyncSource in_sync='"health":"ok"'
    mkdir /run/pbx
    repld_config > /run/pbx/pbx.toml
    "${side}_prepare"
    for host in a b c; do ctl $host create; done
    for host in c b a; do
        # Only the main process of a unit gives its threads real-time priority.
        sh -c 'SYSTEMD_EXEC_PID=$$ exec "$@"' - repld --config /run/pbx/pbx.toml --node $host 2> /tmp/$host.log &
        echo $! > /run/pbx/$host.pid
    done
    within 60 ask promote
    within 60 ask upgrade
    ctl a attach data $device
    await_sync
}
pid_of() { cat "/run/pbx/$1.pid"; }
repld_stop() {
    # A node that has lost its peer or its undo file would have had less work.
    await_sync
    must load await /run/pbx/b/admin.sock "$in_sync"
    ctl a detach $device
    for host in a b c; do kill -KILL "$(pid_of $host)"; done
    for host in a b c; do within 30 umount /hosts/$host; done
    rm -r /run/pbx
}
# The standby shares the witness's port with the active host, so it is also stopped.
repld_lose_standby() { drop_packets "$port_b" && kill -STOP "$(pid_of b)"; }
repld_regain_standby() { kill -CONT "$(pid_of b)" && pass_packets; }
