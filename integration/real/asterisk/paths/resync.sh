# shellcheck shell=bash disable=SC2154,SC2034
# A resync over a phones' network of 100 Mbit/s does not fill the switch's queue. A copy over the
# replication cable has no such limit, and shows that the queue can fill.
spoils_site
copy_bytes=60000000
await_first_path
start_held_call
mark=$(call_mark)

# watch_queue NETWORK: slows the standby's port down, and samples the bytes that wait there
watch_queue() {
    port=$standby-${cable_of[$1]} samples=$T/queue-$1 began=$SECONDS
    outside tc qdisc add dev "$port" root tbf rate 100mbit burst 16kb limit 1mb || skip "no traffic shaping"
    { while sleep 0.2; do port_counter backlog "$port"; done > "$samples"; } &
    at_end "kill $!"
}
port_counter() { outside tc -s -j qdisc show dev "$2" | grep -oP "\"$1\":\\K\\d+"; }
has_carried_copy() { [ "$(port_counter bytes "$port")" -gt $copy_bytes ]; }
# await_copy WHAT: sets $longest to the largest sample
await_copy() {
    wait_for 30 "$1 has passed the port" has_carried_copy
    longest=$(sort -n "$samples" | tail -n 1)
    say "$1 took $((SECONDS - began)) s; the longest queue had $longest bytes, or $((longest / 12500)) ms"
}

watch_queue replication
run "$active" "head -c $copy_bytes /dev/urandom > /var/lib/asterisk/bulk && sync /var/lib/asterisk/bulk"
await_copy "the copy over the replication cable"
[ "$longest" -gt 125000 ] || die "this switch has no queue to fill"

lose_both_ways replication
wait_for 10 "the spare path is in use" uses phones
run "$standby" "systemctl stop replicator-failover@pbx repld@pbx && echo $standby | replctl create --wipe && systemctl start repld@pbx"
watch_queue phones
run "$active" "echo $standby | replctl replace $standby"
await_copy "the resync over the phones' network"
[ "$longest" -lt 125000 ] || die "the resync has filled the queue"
has_no_end "the resync"
