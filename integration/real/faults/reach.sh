#!/bin/bash
# Commands, the web page and repl-fence must reach each node that replication reaches, also while
# the local repld hangs, is down, or is a released one. Only a network's fault may count as a lost path.
#
# Two hosts have a direct cable, and the phones' network as their spare path. The witness is called
# arbiter, so it is the one that dials, and it does not reach the cable.
# shellcheck disable=SC2154,SC2034
. "$(dirname "$0")/../lib.sh"
. "$here/namespaces.sh"
. "$here/release/released-build.sh"
need_root
need curl nft ss
scratch
build_released
make_switch

file=/etc/replicator/pbx.toml hosts=(pbx-a pbx-b) names=(pbx-a pbx-b arbiter)
number_of["arbiter"]=3
config=$file node_launcher=exec_on
# bring_up NODE [PROGRAMS]: only its repld is of that version
bring_up() {
    bin=${2:-$bin} start "$1"
    wait_for 30 "$1 answers" answers "$1"
}
stop() { kill "${node_pid[$1]}" && wait "${node_pid[$1]}" && unset "node_pid[$1]" || die "$1 does not stop"; }
await_ok() {
    local n
    for n in "${names[@]}"; do wait_for 20 "the verdict on $n is ok" is_ok "$n"; done
}
is_ok() { status_has "$1" --all '^pbx is ok' && ! grep -qE 'not tested|no answer|path.*\]' "$T/status.log"; }
# filter RULE: replaces the rule for the packets that pbx-b receives or sends on the cable
filter() {
    run pbx-b "nft 'flush ruleset; table inet t {
        chain i { type filter hook input priority 0; ${1:+iif eth0 $1;} }
        chain o { type filter hook postrouting priority 0; ${1:+oif eth0 $1;} }; }'"
}

for n in "${names[@]}"; do start_bare_host "$n"; done
run arbiter "ip link del eth0"
# The filter must see single packets.
for n in "${hosts[@]}"; do run "$n" "ip link set eth0 gso_max_segs 1"; done
for n in "${hosts[@]}"; do node_keys[$n]="spare_addresses = [\"192.0.2.1${number_of[$n]}:7789\"]"; done
node_address["arbiter"]=192.0.2.13:7789 node_keys["arbiter"]='role = "witness"'
cat > "$T/pbx-a$file" << END
$(print_config 16MiB data=16MiB)
[policy]
memory = "64MiB"
lease_ms = 4000
disk_timeout_ms = 30000
[web]
listen = "0.0.0.0:9784"
read = "anyone"
[web.passwords]
$(echo "a secret" | "$bin/replctl" web --hash-password anna)
[[web.service]]
name = "phones"
status = "echo seen on \$REPLICATOR_NODE"
END
# These lines make the web servers' reports fill a packet.
for i in {1..8}; do printf '[[web.service]]\nname = "unit%d"\nstatus = "echo %0150d"\n' "$i" 0; done >> "$T/pbx-a$file"
ctl pbx-a certs new > /dev/null || die "no secret"
for n in pbx-b arbiter; do cp -a "$T/pbx-a/etc/replicator/." "$T/$n/etc/replicator"; done
for n in "${names[@]}"; do ctl "$n" create > /dev/null || die "create of $n"; done
# The first promotion sets the feature level, which must let the released version return.
bring_up pbx-a && bring_up pbx-b "$released/ci" && bring_up arbiter
promote pbx-a
stop pbx-b && bring_up pbx-b
exec_on pbx-a "$bin/replctl" web >> "$T/web-a.log" 2>&1 &

await_ok
ctl arbiter check > "$T/check.log"
tr -s '\n ' ' ' < "$T/check.log" | grep -q "a witness needs only one" || die "check on the witness misses the cable"
say "a witness need not reach the cable"

stop pbx-b
wait_for 10 "both paths to pbx-b are silent" status_has pbx-a "" '192.0.2.12:7789 no answer'
bring_up pbx-b
await_ok
sed -i '/^spare_addresses/s/^/#/' "$T/pbx-b$file" && ctl pbx-b adjust || die "adjust"
wait_for 10 "pbx-a names the config of pbx-b" status_has pbx-a "" 'pbx-b does not listen at 192.0.2.12'
! grep -E 'path-lost|firewall' "$T/status.log" || die "a closed port is blamed on the network"
sed -i 's/^#//' "$T/pbx-b$file" && ctl pbx-b adjust || die "adjust"
await_ok
! grep -E 'path-lost|never worked' "$T"/{pbx-a,pbx-b,arbiter}.log || die "a sound network was reported"
run pbx-b "nft 'table inet t { chain i { type filter hook input priority 0; ip saddr 192.0.2.11 tcp dport 7789 reject with tcp reset; }; }'"
wait_for 10 "a firewall's refusal is a lost path" status_has pbx-a "" path-lost
filter ''
say "neither a stopped peer nor its config is a lost path, but its firewall is"

# reaches FROM TO: the first attempt must get the status
reaches() {
    ctl "$1" status --all --json | /usr/bin/python3 -c '
import json, sys
node, = [n for n in json.load(sys.stdin)["nodes"] if n["node"] == sys.argv[1]]
sys.exit(0 if node["status"] else str(node))' "$2" || die "$1 does not reach $2"
}
has_page() {
    on pbx-b "curl -sf --noproxy '*' http://127.0.0.1:9784/" | sed 's/<[^>]*>/ /g' | tr -s '\n ' ' ' > "$T/page.log"
    grep -q 'seen on pbx-a' "$T/page.log" && grep -q 'pbx-a serves' "$T/page.log" && ! grep -q 'pbx-a no answer' "$T/page.log"
}
# Uses a new web server each time, which has no earlier result and no open connection.
reads_from_standby() {
    reaches pbx-b pbx-a
    exec_on pbx-b "$bin/replctl" web >> "$T/web-b.log" 2>&1 &
    wait_for 5 "the page of pbx-b shows pbx-a" has_page
    kill $! && wait $!
}
uses_all_tools() {
    wait_for 10 "pbx-a may stop" ctl pbx-a can-stop > "$T/can-stop.log" 2>&1
    reaches pbx-a pbx-b
    reads_from_standby
    # Without the witness, a fence needs the other host.
    stop arbiter
    run pbx-b "repl-fence status"
    run pbx-a "repl-fence fence pbx-b"
    run pbx-b "repl-fence unfence pbx-b"
    bring_up arbiter
}
await_spare() { wait_for 20 "replication takes the spare path" status_has pbx-b "" '192.0.2.11:7789 in use'; }
has_watch() { on pbx-b "ss -Htnp dst $1" | grep -q replctl; }
# Small packets would pass the cable too, so only the choice of repld leads to the spare path.
follows_replication() {
    exec_on pbx-b "$bin/replctl" status --all --watch > /dev/null &
    wait_for 5 "a command takes the path of replication" has_watch 192.0.2.11
    kill $! && wait $!
}

filter 'meta length > 1300 drop'
await_spare
follows_replication
uses_all_tools
kill -STOP "${node_pid[pbx-b]}"
reaches pbx-b pbx-a
kill -CONT "${node_pid[pbx-b]}"
stop pbx-b
reads_from_standby
say "without large packets on the cable all tools work, and a status needs no local repld"

for bytes in 500 3000 6000; do
    filter "ct bytes > $bytes drop"
    reads_from_standby
done
say "a connection that stalls in or after its handshake is replaced"

filter 'meta length > 1300 drop'
bring_up pbx-b "$released/ci"
await_spare
follows_replication
uses_all_tools
say "the tools follow a repld of $commit"

filter drop
for n in "${hosts[@]}"; do stop "$n"; done
for n in "${hosts[@]}"; do bring_up "$n"; done
promote pbx-a
for n in "${hosts[@]}"; do wait_for 10 "$n reports the cable" status_has "$n" "" 'lost a path: pbx-. does not answer at 10.0.0'; done
say "a dead cable is reported after both hosts restart"

filter 'meta length > 1300 drop'
run pbx-b "ip route add blackhole 192.0.2.11"
wait_for 20 "replication takes small packets" status_has pbx-a "" '10.0.0.2:7789 in use, loses large'
uses_all_tools
say "the tools work where only small packets arrive"
