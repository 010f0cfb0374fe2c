# shellcheck shell=bash disable=SC2034,SC2154
# Three nodes inside one small guest, with helpers for nodes and devices. Source this file first in PID 1,
# and prepare the guest with `share_nodes`. Each node has its own run_dir, so "--node pbx-b attach" acts
# like an attach on another host.
. "$(dirname "${BASH_SOURCE[0]}")/guest-init.sh"
disk=/mnt/disk config=/run/pbx.toml
mkdir $disk /mnt/ext4 /mnt/xfs

keep() {
    local record
    cp /run/*.log $share 2> /dev/null
    for record in /run/replicator-attached/*; do cp "$record/log" "$share/holder-${record##*/}.log" 2> /dev/null; done
    dmesg > $share/kernel.log
}
exec 2> $share/commands.log

load_nbd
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

# write_config VOLUME=SIZE...: [policy] is the last table, and MORE_CONFIG adds others. The nodes serve NBD
# on 127.0.0.1 from port 10809 on, unless ONLY_SOCKETS is set.
write_config() {
    local n port=7789
    for n in "${names[@]}"; do
        node_address[$n]=127.0.0.1:$port
        [ -n "${ONLY_SOCKETS:-}" ] || node_keys[$n]="nbd_listen = \"127.0.0.1:$((port + 3020))\""
        port=$((port + 1))
    done
    {
        DATA_DIR=$disk/%n/data RUN_DIR=/run/%n print_config 64MiB "$@"
        echo "${MORE_CONFIG:-}"
        printf '[policy]\nmemory = "64MiB"\ndisk_timeout_ms = 30000\n'
    } > $config
}

# cluster VOLUME=SIZE...: starts the nodes with TLS, and promotes pbx-a
cluster() {
    local n
    write_config "$@"
    must ctl pbx-a certs new > /dev/null
    for n in "${names[@]}"; do
        must ctl "$n" create > /dev/null
        start "$n"
    done
    for n in "${names[@]}"; do within 30 answers "$n"; done
    promote pbx-a
    within 30 settled pbx-a
}

# holder nbdN: prints the pid of the device's holder
holder() { pgrep -f "replctl hold /dev/$1"; }
no_holder() { ! holder "$1" > /dev/null; }
# uses nbdN SERVER: whether the holder's last message names that server
uses() { tail -n 1 "/run/replicator-attached/dev-$1/log" | grep -q "is connected to $2"; }
waits() { grep -q '"connected":false' "/run/replicator-attached/dev-$1/report"; }
# restart NODE: retries, because a stalled guest may briefly lack a majority. A refused restart
# changes nothing.
try_restart() { ctl "$1" restart --reservation 120 2> /run/said.log || ! cat /run/said.log >&2; }
restart() { within 60 try_restart "$1"; }
