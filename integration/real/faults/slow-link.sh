#!/bin/bash
# Limits the links to the Secondaries to 2 Mbit/s each. Status and top must name a link, and the
# warning must end with the limit. A bulk copy and a frozen peer must not be blamed on a link.
. "$(dirname "$0")/../lib.sh"
need_root
[ -n "${OWN_NETWORK:-}" ] || OWN_NETWORK=1 exec unshare --net -- "$0" "$@"
need ip tc qemu-io /usr/bin/python3
ip link set lo up mtu 1500 gso_max_size 1500 || die "no loopback"
tc qdisc add dev lo root handle 1: htb || skip "the kernel cannot limit a link"
scratch

MORE_CONFIG='lease_ms = 10000' cluster 64MiB db=16MiB idle=16MiB
promote pbx-a

write() { qemu-io -f raw -c "write 0 $1" "$(uri pbx-a db)" > /dev/null || die "a write of $1"; }
# top_has EXPRESSION: whether a Python expression holds for the keys of top's JSON
top_has() {
    ctl pbx-c top --json | tee "$T/top.log" |
        /usr/bin/python3 -c 'import json, sys; sys.exit(not eval(sys.argv[1], json.load(sys.stdin)))' "$1"
}
start_writes() {
    touch "$T/writes"
    while [ -e "$T/writes" ]; do write "$1"; done &
    writer=$!
}
stop_writes() { rm "$T/writes" && wait $writer || die "the writer"; }
at_end "rm $T/writes"

start_writes 16M
wait_for 10 "top shows the copy" top_has '[v["write"]["bytes_per_second"] > 0 for v in volumes] == [True, False]'
stop_writes
wait_for 10 "pbx-b has caught up" caught_up pbx-b pbx-a
kill -STOP "${node_pid[pbx-b]}"
write 4M
wait_for 10 "top shows the frozen peer" top_has 'nodes[1]["error"] and nodes[0]["journal"]'
ctl pbx-c top || die "top with a frozen peer"
kill -CONT "${node_pid[pbx-b]}"
wait_for 10 "pbx-b has caught up" caught_up pbx-b pbx-a
! grep slow-link "$T/pbx-a.log" || die "a healthy link was reported"
say "neither a bulk copy nor a frozen peer is a slow link"

# pbx-a dials the other nodes, so its writes go to their ports.
class=0
for port in $(sed -n 's/^address = ".*:\(.*\)"/\1/p' "$config" | tail -n 2); do
    class=$((class + 1))
    tc class add dev lo parent 1: classid 1:$class htb rate 2mbit &&
        tc qdisc add dev lo parent 1:$class pfifo limit 20 &&
        tc filter add dev lo parent 1: protocol ip u32 match ip dport "$port" 0xffff flowid 1:$class ||
        skip "the kernel cannot limit a link"
done
start_writes 1M
wait_for 30 "status names a link" shows pbx-c "replctl status --all" "^the link from pbx-a to pbx-[bc] is slow.*slow-link"
cat "$T/said.log"
! has_output "^pbx is ok" || die "the verdict is ok"
wait_for 30 "top names a link" shows pbx-c "replctl top" "^writes wait for the link from pbx-a to pbx-[bc]"
cat "$T/said.log"

tc qdisc del dev lo root
wait_for 30 "the warning ends" shows pbx-c "replctl status --all" "^pbx is ok"
stop_writes
say "a link at 2 Mbit/s is named until it is fast again"
