#!/bin/bash
# Tests what a virtual machine does to a host that serves its own mount. pbx-a is Primary in QEMU's
# emulator, with a standby and a witness, and with the settings of init.
#
#   snapshot   the agents of the hypervisors freeze and thaw all file systems
#   memory     a program takes all memory and swap, beside a copy and a writer. Prints the pauses on the
#              volume, and on a local disk of the same speed
. "$(dirname "$0")/../lib.sh"
. "$here/machines.sh"
. "$here/asterisk/installed.sh"
. "$here/machine-emulator.sh"
. "$here/cluster-page.sh"
page=$here/../../docs/reference/disks.md
check_names "snapshot memory" "$@"
[ $# != 0 ] || set -- snapshot memory
need_root
scratch
exec < /dev/null
share=$T/pbx-a/share

set_up() {
    local n disk init="replctl init pbx --node pbx-a=10.0.0.1 --node pbx-b=10.0.0.2 --repl-witness pbx-w=203.0.113.5 --volume data=512MiB --start"
    fetch_debian
    make_machines "$debian" pbx-a pbx-b pbx-w
    give_emulator pbx-a
    ln -s "$share/journal" "$T/journal.log"
    for disk in swap:128M local:512M journal:1G; do
        truncate -s "${disk#*:}" "$T/${disk%:*}.disk"
        emulator_options+=(-drive "file=$T/${disk%:*}.disk,format=raw,if=none,cache=unsafe,id=${disk%:*}")
        emulator_options+=(-device "virtio-blk-pci,drive=${disk%:*},serial=${disk%:*}")
    done
    emulator_options+=(-monitor "unix:$T/monitor,server,nowait")
    power_on pbx-a pbx-b pbx-w
    put pbx-w /usr/bin "$bin/repl-witness"
    put pbx-w /usr/lib/systemd/system -m644 "$here"/../../tools/packaging/witness/*.service
    run pbx-w "systemctl enable --now repl-witness"
    install_programs pbx-a pbx-b
    # The guest uses the secret of the standby, whose init is quicker.
    for n in pbx-b pbx-a; do
        run $n "$init"
        init=$(init_for_others < "$T/commands.log")
    done
    on pbx-b "replctl certs witness" | run pbx-w "repl-witness add"
    serve "mkfs.ext4 -q /dev/nbd0"
}
# serve [COMMAND]: mounts the volume on pbx-a, after that command
serve() {
    wait_for 30 "pbx-a is Primary" try pbx-a "replctl promote"
    run pbx-a "modprobe nbd && replctl attach data /dev/nbd0 && ${1:-true} && mount -o X-mount.mkdir /dev/nbd0 /srv/pbx"
    await_status pbx-b "^pbx is ok"
}

# behind NAME COMMAND: runs a command on pbx-a that may hang. It creates $share/NAME.code at its end.
behind() {
    rm -f "$share/$1.code"
    printf '(%s) > /share/%s.out 2>&1\necho $? > /share/%s.code\n' "$2" "$1" "$1" > "$share/$1.sh"
    run pbx-a "systemd-run -q -p OOMPolicy=continue bash /share/$1.sh"
}
has_ended() { [ -s "$share/$1.code" ]; }
# await_success NAME
await_success() {
    wait_for 60 "$1 ends" has_ended "$1"
    [ "$(< "$share/$1.code")" = 0 ] || die "$1 has failed: $(< "$share/$1.out")"
}

# start_writer DIRECTORY: syncs a line five times a second, and then notes its time in $share/acks
start_writer() {
    rm -f "$share/enough"
    : > "$share/acks"
    behind writer "exec 9<> <(:); until [ -e /share/enough ]; do
        echo \$EPOCHREALTIME >> $1/lines && sync $1/lines || exit; echo \$EPOCHREALTIME >> /share/acks; read -r -t 0.2 -u 9; done; true"
    await_write
}
has_more_acks() { [ "$(wc -l < "$share/acks")" -gt "$1" ]; }
await_write() { wait_for 30 "the writer goes on" has_more_acks $(($(wc -l < "$share/acks") + 1)); }
stop_writer() { await_write && touch "$share/enough" && await_success writer; }
longest_pause() { awk 'NR > 1 && $1 - last > most { most = $1 - last } { last = $1 } END { printf "%.1f", most }' "$share/acks"; }

# exhaust_memory DIRECTORY TITLE
exhaust_memory() {
    local began lines code
    lines=$(journal pbx-b -u repld@pbx | wc -l)
    start_writer "$1"
    behind copy "until [ -e /share/enough ]; do dd if=/dev/zero of=$1/big bs=1M count=150 status=none || exit; done"
    wait_for 30 "the copy has dirty pages" on pbx-a "awk '/^(Dirty|Writeback):/ { kib += \$2 } END { exit kib < 4000 }' /proc/meminfo"
    behind waits "exec 9<> <(:); cd /proc/\$(pidof repld)/task; until [ -e /share/enough ]; do
        for task in *; do read -r name < \$task/comm; read -r place < \$task/wchan; echo \$name \$place; done 2> /dev/null; read -r -t 2 -u 9; done; true"
    began=$SECONDS
    # The system call is mmap with MAP_POPULATE, because single page faults are slow in the emulator. The
    # alarm stands for the admin, who ends the program after a minute.
    behind greedy "perl -e 'alarm 60; 1 while syscall(9, 0, 8 << 20, 3, 0x8022, -1, 0) != -1'"
    wait_for 60 "the greedy program ends" has_ended greedy
    code=$(< "$share/greedy.code") began=$((SECONDS - began))
    [[ $code == @(137|142) ]] || die "the greedy program has ended with $code"
    stop_writer
    await_success copy
    run pbx-a "[ \$(wc -l < $1/lines) -ge \$(wc -l < /share/acks) ] && rm $1/big $1/lines && sync"
    say "$2: SIG$(kill -l "$code") ended the program after $began s. The writer's longest pause was $(longest_pause) s," \
        "and the standby lost the Primary $(journal pbx-b -u repld@pbx | tail -n "+$((lines + 1))" | grep -c 'pbx-a timed out') times"
    say "the threads of repld waited in: $(sort "$share/waits.out" | uniq -c | sort -rn | xargs -L 1 | paste -sd ,)"
}

step_memory() {
    local pid began bytes_per_second
    run pbx-a "cd /dev/disk/by-id && mkswap virtio-swap && swapon virtio-swap && mkfs.ext4 -q virtio-local && mount -o X-mount.mkdir virtio-local /srv/local"
    pid=$(on pbx-a "pidof repld") began=$SECONDS
    run pbx-a "dd if=/dev/zero of=/srv/pbx/big bs=1M count=64 conv=fsync && rm -f /srv/pbx/{big,lines}"
    bytes_per_second=$(((64 << 20) / (SECONDS - began + 1)))
    echo "block_set_io_throttle local 0 0 $bytes_per_second 0 0 0" |
        /usr/bin/python3 -Sc 'import socket, sys; s = socket.socket(socket.AF_UNIX); s.connect(sys.argv[1]); s.send(sys.stdin.buffer.read()); s.shutdown(1); s.makefile().read()' \
            "$T/monitor" || die "cannot limit the local disk"
    exhaust_memory /srv/local "a local disk with $((bytes_per_second >> 10)) KiB/s"
    exhaust_memory /srv/pbx "the volume"
    [ "$(on pbx-a "pidof repld")" = "$pid" ] || die "repld has restarted"
    await_status pbx-b "^pbx is ok"
}

# snapshot FIRST SECOND: begins to freeze the volume and the root, and thaws them in this order
snapshot() { behind agent "fsfreeze -f /srv/pbx && fsfreeze -f / && sleep 2 && fsfreeze -u $1 && fsfreeze -u $2"; }

step_snapshot() {
    local journal=/dev/disk/by-id/virtio-journal
    start_writer /srv/pbx
    snapshot / /srv/pbx
    await_success agent
    await_write
    ! shows pbx-a "replctl check" Hyper-V || die "check names an agent that does not run"
    run pbx-a "cp /bin/sleep /usr/sbin/hv_vss_daemon && systemd-run -q /usr/sbin/hv_vss_daemon infinity"
    await_output pbx-a "replctl check" '^WARN .*hv_vss_daemon.* systemctl mask --now .* move the journal'
    await_status pbx-b "^pbx is ok"
    say "the order of QEMU, VMware and Azure ends, and check names the agent of Hyper-V"

    snapshot /srv/pbx /
    await_status pbx-b "file system of /var/lib/replicator/pbx on pbx-a is frozen.*fsfreeze -u"
    ! grep -E 'replace the disk|check that device' "$T/status.log" || die "the verdict blames the disk"
    ! has_ended agent || die "the order of Hyper-V ends without the remedy"
    run pbx-a "$(tr -s ' \n' ' ' < "$T/status.log" | grep -om 1 'fsfreeze -u [^ ;,]*' | head -n 1)"
    wait_for 60 "the agent ends" has_ended agent
    stop_writer
    say "the order of Hyper-V hangs, and the verdict names the frozen file system"

    run pbx-a "umount /srv/pbx && replctl detach /dev/nbd0"
    block sh journal | sed "s|/dev/disk/by-partlabel/journal|$journal|" | run pbx-a "bash -ex"
    serve
    start_writer /srv/pbx
    snapshot /srv/pbx /
    await_success agent
    stop_writer
    ! shows pbx-a "replctl check" Hyper-V || die "the remedy does not end the warning"
    await_status pbx-b "^pbx is ok"
    say "with the manual's journal on a device, that order ends too; the writer's longest pause was $(longest_pause) s"
}

set_up
for step in "$@"; do "step_$step"; done
