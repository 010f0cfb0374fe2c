#!/bin/bash
# Tests how repld tells real clients apart: one program is one writer, with all its connections and
# forks, and a second program is read-only. Covers the socket, TCP from this host and from others, a
# PID namespace, and QEMU with reconnect-delay across a restart, a lost connection and a take-over.
. "$(dirname "$0")/../lib.sh"
need_root
need nbdcopy nbdinfo nbdfuse fusermount3 losetup fio qemu-storage-daemon ip nft ss nsenter
/usr/bin/python3 -c 'import nbd' 2> /dev/null || skip "no python3-libnbd"
fio --enghelp 2> /dev/null | grep -qw nbd || skip "fio was built without ioengine=nbd"
[ -e /dev/fuse ] || skip "no /dev/fuse"
if [ -z "${OWN_NETWORK:-}" ]; then
    unshare --net true 2> /dev/null || skip "no network namespaces here"
    OWN_NETWORK=yes exec unshare --net --mount "$0" "$@"
fi
scratch

# Two further hosts, 10.0.N.2, reach the server at 10.0.0.1.
ip link set lo up
ip address add 10.0.0.1/32 dev lo
for n in 1 2; do
    touch "$T/net$n"
    unshare --net="$T/net$n" true || die "no namespace"
    at_end "umount $T/net$n"
    ip link add "to$n" type veth peer name eth0 netns "$T/net$n" || skip "no veth"
    ip address add "10.0.$n.1/24" dev "to$n" && ip link set "to$n" up
    nsenter --net="$T/net$n" sh -c "ip address add 10.0.$n.2/24 dev eth0 && ip link set eth0 up && ip route add default via 10.0.$n.1"
done
host1=(nsenter --net="$T/net1") host2=(nsenter --net="$T/net2")

NBD_LISTEN=10.0.0.1:10809 cluster 64MiB db=16MiB
promote pbx-a
unix=$(uri pbx-a db) tcp=nbd://10.0.0.1/db
head -c 16M /dev/urandom > "$T/image"

writer_is() { ctl pbx-a status --verbose 2>&1 | tee "$T/status.log" | grep -q "db: $1 is the writer"; }
# hold NAME URI [LAUNCHER...]: starts a client that writes once and stays silent. NAME is in the status.
hold() {
    "${@:3}" /usr/bin/python3 -m nbd -u "$2" -c 'h.pwrite(b"w" * 4096, 0); import time; time.sleep(600)' &
    holder=$!
    at_end "kill $holder"
    wait_for 30 "$1 is the writer" writer_is "$1"
}
release() {
    kill "$holder"
    wait "$holder" 2> /dev/null
}
# copies URI [LAUNCHER...]
copies() { "${@:2}" nbdcopy --connections=4 --threads=4 --flush "$T/image" "$1" 2> "$T/nbdcopy.log"; }
is_refused() {
    ! copies "$@" || die "a second writer has written to $*"
    grep -q read-only "$T/nbdcopy.log" || die "nbdcopy does not say why it fails"
    "${@:2}" nbdcopy "$1" "$T/back" || die "a reader of $* is refused"
    ! cmp -s -n 4096 -i 4096 "$T/image" "$T/back" || die "a refused copy has changed the volume"
}
# jobs_write URI [LAUNCHER...]: the jobs of fio are processes, and begin one after the other
jobs_write() {
    "${@:2}" fio --name=jobs --ioengine=nbd --uri="$1" --numjobs=4 --size=4M --offset_increment=4M --rw=write --bs=64k \
        --rate=8m --startdelay=0-1 --verify=crc32c --verify_state_save=0 > "$T/fio.log" 2>&1 || die "fio on $*"
}

for way in "$unix" "$tcp"; do
    copies "$way" || die "nbdcopy to $way"
    jobs_write "$way"
    hold 'python3 (pid [0-9]*)' "$way"
    is_refused "$unix"
    is_refused "$tcp"
    ctl pbx-a status | grep -q "so nbdcopy (pid [0-9]*) got read-only access" || die "status does not say why"
    release
done
say "on this host, nbdcopy and the jobs of fio are one writer each, and a second program only reads"

copies "$tcp" "${host1[@]}" || die "nbdcopy from another host"
jobs_write "$tcp" "${host1[@]}"
hold "the client at 10.0.1.2" "$tcp" "${host1[@]}"
is_refused "$tcp" "${host2[@]}"
is_refused "$unix"
release
say "another host is one writer, and a third host only reads"

# --- QEMU. Its daemon forks, and init adopts it.

# qemu NAME SERVER-OPTIONS [LAUNCHER...]: presents the volume as the file $T/NAME
qemu() {
    : > "$T/$1"
    "${@:3}" qemu-storage-daemon --daemonize --pidfile "$T/$1.pid" \
        --blockdev "driver=nbd,node-name=n,$2,export=db,reconnect-delay=60" \
        --export "type=fuse,id=e,node-name=n,mountpoint=$T/$1,writable=on,allow-other=off" || die "QEMU does not start"
    at_end "kill -KILL $(< "$T/$1.pid"); fusermount3 -u -z '$T/$1'"
}
# writes NAME WORD: a write that waits in FUSE ignores signals, so the limit needs a background job
writes() {
    printf %-4096s "$2" | dd of="$T/$1" bs=4096 conv=notrunc,fsync status=none 2> /dev/null &
    local job=$!
    wait_for 50 "the write of \"$2\" ends" test ! -e /proc/$job
    wait $job
}
ends() { kill -KILL "$(< "$T/$1.pid")" && fusermount3 -u -z "$T/$1"; }
has_clients() { ctl pbx-a status --json | grep -q "\"nbd_clients\": *$1,"; }
first_word() { nbdcopy "$unix" - 2> /dev/null | head -c 4096 | tr -d ' '; }

qemu vm "server.type=inet,server.host=10.0.0.1,server.port=10809" "${host1[@]}"
writes vm one || die "QEMU cannot write"
# The server does not learn that QEMU's host has given the connection up.
port=$("${host1[@]}" ss -Htn state established | awk '{ sub(/.*:/, "", $3); print $3 }')
nft "add table inet t; add chain inet t c { type filter hook input priority 0; }; add rule inet t c tcp sport $port drop" || die "nft"
"${host1[@]}" ss -K sport = ":$port" > /dev/null 2>&1
if "${host1[@]}" ss -Htn state established | grep -q ":$port "; then
    skip_check "the kernel cannot destroy a socket"
    nft delete table inet t
else
    writes vm two || die "QEMU cannot write beside its old connection"
    has_clients 2 || die "the old connection has not outlived its client"
    nft delete table inet t
    wait_for 20 "the old connection ends long before its keepalive" has_clients 1
    say "QEMU replaces a connection that the server still has"
fi
ends vm

local_socket="server.type=unix,server.path=$(socket pbx-a)"
qemu vm "$local_socket"
qemu twin "$local_socket"
writes vm three || die "QEMU cannot write"
! writes twin lost || die "two daemons of one program count as one client"
ends twin
ctl pbx-a restart --force > "$T/restart.log" 2>&1 || die "restart"
writes vm four || die "QEMU cannot write after a restart in place"
! copies "$unix" || die "a second writer after a restart in place"
say "QEMU is the writer again after a restart in place"

at_end "ctl pbx-a detach --force --timeout 2 $T/disk"
does 1 pbx-a attach --timeout 0 db "$T/disk"
expect_text "qemu-storage-da (pid $(< "$T/vm.pid")) is the writer of db"
does 0 pbx-a attach --take-over db "$T/disk"
! writes vm lost || die "QEMU writes after the take-over"
[ "$(first_word)" = four ] || die "the volume has $(first_word)"
writes disk five || die "the device cannot write"
does 0 pbx-a detach "$T/disk"
! writes vm lost || die "QEMU writes again after the device has left"
[ "$(first_word)" = five ] || die "the volume has $(first_word)"
ends vm
say "only --take-over takes the volume from QEMU"

# --- A server in a container sees no pids of its clients.

stop_all pbx-a
in_container() { exec unshare --pid --fork --kill-child --mount-proc "${@:2}"; }
node_launcher=in_container start pbx-a
start pbx-b
wait_for 30 "pbx-a answers" answers pbx-a
promote pbx-a
copies "$unix" || die "nbdcopy from outside the server's PID namespace"
jobs_write "$unix" sh -c 'exec "$@" --thread' sh
hold "a client of user 0 in another PID namespace" "$unix"
if printf '6.9\n%s\n' "$(uname -r)" | sort -CV; then is_refused "$unix"; else skip_check "a kernel before 6.9"; fi
release
kill9 pbx-a
say "clients outside the server's PID namespace are told apart"
