# shellcheck shell=bash disable=SC2034
# Shared code of the guests of mount.sh, mount-faults.sh and mount-rules.sh: three nodes that serve
# NBD over TLS, and helpers for nodes and devices. Source this file in PID 1. Each node has its own
# run_dir, so "--node pbx-b attach" acts like an attach on another host.
export PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin LANG=C
mount -t proc proc /proc 2> /dev/null
mount -t sysfs sys /sys 2> /dev/null
mount -t devtmpfs dev /dev 2> /dev/null
mkdir -p /dev/shm
for dir in /run /mnt /tmp /dev/shm; do mount -t tmpfs tmpfs $dir; done
share=/mnt/share disk=/mnt/disk config=/run/pbx.toml
mkdir $share $disk /mnt/ext4 /mnt/xfs
mount -t hostfs -o "$SHARE" none $share
touch $share/up

# shellcheck source=guest-words.sh
. "$share/guest-words.sh"
keep() {
    local record
    cp /run/*.log $share 2> /dev/null
    for record in /run/replicator-attached/*; do cp "$record/log" "$share/holder-${record##*/}.log" 2> /dev/null; done
    dmesg > $share/kernel.log
}
exec 2> $share/commands.log

must ip link set lo up
must insmod "/usr/lib/uml/modules/$(uname -r)/kernel/drivers/block/nbd.ko" nbds_max=4
must mount /dev/ubda $disk

names=(pbx-a pbx-b pbx-c)
declare -A pid=()
ctl() { $share/replctl --config $config --node "$@"; }
# A test may keep a device open as descriptor 5, which repld must not inherit.
start() {
    $share/repld --config $config --node "$1" >> "/run/$1.log" 2>&1 5<&- &
    pid[$1]=$!
}
# end SIGNAL NODE
end() {
    kill "-$1" "${pid[$2]}"
    wait "${pid[$2]}" 2> /dev/null
}
answers() { ctl "$1" status > /run/status 2> /dev/null; }
promote() { within 60 ctl "$1" promote; }
# settled PRIMARY: whether both peers are connected
settled() { [ "$(ctl "$1" status --json | grep -o '"connection": *"Connected"' | wc -l)" = 2 ]; }
# does CODE NODE VERB...: runs replctl and checks its exit code. The output is in /run/said.
does() {
    local want=$1 code=0
    shift
    ctl "$@" > /run/said 2>&1 || code=$?
    [ $code = "$want" ] || fail "$*: exit $code, not $want: $(cat /run/said)"
}
says() { grep -qF -- "$1" /run/said || fail "it does not say \"$1\": $(cat /run/said)"; }

# cluster VOLUME=SIZE...: starts the nodes, and promotes pbx-a. [policy] is the last table of the
# config, and MORE_CONFIG adds others.
cluster() {
    local n volume port=7789
    {
        echo 'resource = "pbx"'
        for n in "${names[@]}"; do
            printf '[[node]]\nname = "%s"\naddress = "127.0.0.1:%s"\nnbd_listen = "127.0.0.1:%s"\n' "$n" $port $((port + 3020))
            printf 'data_dir = "%s/%%n/data"\nrun_dir = "/run/%%n"\n' $disk
            port=$((port + 1))
        done
        for volume in "$@"; do printf '[[volume]]\nname = "%s"\nsize = "%s"\n' "${volume%=*}" "${volume#*=}"; done
        echo "${MORE_CONFIG:-}"
        printf '[journal]\nsize = "64MiB"\n[policy]\nmemory = "64MiB"\ndisk_timeout_ms = 30000\n'
    } > $config
    must ctl pbx-a certs new > /dev/null
    for n in "${names[@]}"; do
        must ctl "$n" create > /dev/null
        start "$n"
    done
    for n in "${names[@]}"; do within 30 answers "$n"; done
    promote pbx-a
    within 30 settled pbx-a
    within 30 ctl pbx-a upgrade > /dev/null
}

# holder nbdN: prints the pid of the device's holder
holder() { pgrep -f "replctl hold /dev/$1"; }
no_holder() { ! holder "$1" > /dev/null; }
# uses nbdN SERVER: whether the holder's last message names that server
uses() { tail -n 1 "/run/replicator-attached/dev-$1/log" | grep -q "is connected to $2"; }
waits() { grep -q '"connected":false' "/run/replicator-attached/dev-$1/report"; }
# restart NODE: retries, because a stalled guest may briefly lack a majority. A refused restart
# changes nothing.
try_restart() { ctl "$1" restart --reservation 120 2> /run/said || ! cat /run/said >&2; }
restart() { within 60 try_restart "$1"; }
