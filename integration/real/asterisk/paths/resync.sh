# shellcheck shell=bash disable=SC2154,SC2034
# A copy over a phones' network of 100 Mbit/s uses the link, but does not fill the switch's queue.
spoils_site
await_first_path
start_held_call
port=$standby-${cable_of[phones]}
outside tc qdisc add dev "$port" root tbf rate 100mbit burst 16kb limit 1mb || skip "no traffic shaping"
lose_both_ways replication
wait_for 10 "the spare path is in use" uses phones
run "$active" "head -c 150M /dev/urandom > /var/lib/asterisk/bulk && sync /var/lib/asterisk/bulk"
mark=$(call_mark) began=$SECONDS
# sample_queue: prints the bytes that wait for the standby's port, five times a second
sample_queue() { while sleep 0.2; do outside tc -s -j qdisc show dev "$port" | grep -oP '"backlog":\K\d+'; done; }
is_level() { on "$active" "replctl status | grep -E '$standby .* Established +UpToDate' && replctl can-stop" > /dev/null 2>&1; }
sample_queue > "$T/queue" &
at_end "kill $!"
run "$standby" "echo pbx | replctl invalidate"
wait_for 30 "the resync ends" is_level
longest=$(sort -n "$T/queue" | tail -n 1)
say "the resync took $((SECONDS - began)) s; the longest queue had $longest bytes, or $((longest / 12500)) ms"
[ "$longest" -gt 10000 ] || die "the resync has not used the link"
[ "$longest" -lt 125000 ] || die "the resync has filled the queue"
has_no_end "the resync"
