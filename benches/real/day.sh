#!/bin/bash
# Benchmarks the commit latency of a database beside a phone system's other loads, and beside
# repld's own bulk work. Prints a Markdown table. Three nodes run in network namespaces, with the
# Primary's link first shaped to 1 Gbit/s and then unshaped. "cargo side-by-side" runs this too.
#
#   benches/real/day.sh [--rounds N] [--ms N] [--links "LINK..."] [--only "SITUATION..."]
#
# The default is 3 rounds, with 2000 ms for each situation.
. "$(dirname "$0")/../../integration/real/lib.sh"
benches=$(realpath "$(dirname "$0")")

# A database commits 8 KiB, and pauses for 2 ms.
commits=(--name=commits --rw=randwrite --bs=8k --size=16M --thinktime=2ms)
# 100 calls are recorded: 3 MB/s in writes of 18 KiB on average.
calls=(--name=calls --rw=write --bssplit=16k/50:20k/50 --size=32M --rate=3000000)
# A copy writes as fast as it can, in the requests that the kernel's write-back sends.
copy=(--name=copy --rw=write --bs=128k)

arguments=("$@") rounds=3 ms=2000 links="1gbit unshaped" situations="alone copy-alone calls copy shared day zeroing verify catch-up resync"
while [ $# -gt 0 ]; do
    case $1 in
        --rounds) rounds=$2 ;;
        --ms) ms=$2 ;;
        --links) links=$2 ;;
        --only) situations=$2 ;;
        *) echo 'usage: day.sh [--rounds N] [--ms N] [--links "LINK..."] [--only "SITUATION..."]' >&2; exit 2 ;;
    esac
    shift 2
done
need_root
need fio ip tc nsenter nbdsh /usr/bin/python3
if [ -z "${IN_NAMESPACE:-}" ]; then
    unshare -n true 2> /dev/null || skip "no network namespaces"
    exec env IN_NAMESPACE=1 unshare -n "$0" "${arguments[@]}"
fi
scratch
mkdir "$T/results"

declare -A host=()
exec_in_network() { exec nsenter -t "${host[$1]}" -n -- "${@:2}"; }
node_launcher=exec_in_network
shape_link() { (exec_in_network pbx-a tc qdisc "$@"); }
is_apart() { [ "$(readlink "/proc/$1/ns/net")" != "$(readlink /proc/self/ns/net)" ]; }
ip link add switch up type bridge || skip "no bridge"
config=$T/pbx.toml
for i in 1 2 3; do
    n=${names[i - 1]}
    unshare -n sleep infinity &
    host[$n]=$!
    at_end "kill $!"
    wait_for 10 "$n has a network" is_apart $!
    ip link add "$n" up master switch type veth peer name eth0 netns "${host[$n]}" || skip "no veth"
    (exec_in_network "$n" sh -c "ip address add 10.77.0.$i/24 dev eth0 && ip link set eth0 up && ip link set lo up")
    node_address[$n]=10.77.0.$i:7789
done
{
    DATA_DIR=$T/%n/data RUN_DIR=$T/%n/run print_config 512MiB db=16MiB calls=32MiB copy=640MiB empty=512GiB
    printf '[tls]\ninsecure = true\n[policy]\ndisk_timeout_ms = 30000\n'
} > "$config"
for n in "${names[@]}"; do
    ctl "$n" create > /dev/null 2>> "$T/create.log" || die "create of $n"
    start "$n"
done
promote pbx-a

commits+=("--uri=$(uri pbx-a db)")
calls+=("--uri=$(uri pbx-a calls)")
copy+=("--uri=$(uri pbx-a copy)" --iodepth=128 --size=640M)

shape() {
    shape_link del dev eth0 root 2> /dev/null
    [ "$1" = unshaped ] || shape_link add dev eth0 root tbf rate "$1" burst 256k latency 50ms || skip "no tbf"
}
has_applied_all() {
    ctl pbx-a status --all --json 2> /dev/null | /usr/bin/python3 -Sc '
import json, sys
nodes = [node.get("status") for node in json.load(sys.stdin)["nodes"]]
sys.exit(not all(nodes) or len({node["seq"][end] for node in nodes for end in ("committed", "applied")}) != 1)'
}
# Waits for all deferred work, so that it does not slow down the next measurement.
settle() {
    shape unshaped
    wait_for 30 "pbx-c has caught up" caught_up pbx-c pbx-a
    wait_for 30 "all nodes have applied their journals" has_applied_all
}
# fill MIB: writes new data to the volume of the copy
fill() { fio --ioengine=nbd "${copy[@]}" --iodepth=16 "--size=$1M" --refill_buffers --randrepeat=0 > "$T/fio.log" || die "fio"; }
# measure JOB...: runs the fio jobs, with the results in $result.json
measure() {
    fio --ioengine=nbd --thread --time_based "--runtime=${ms}ms" --ramp_time=300ms --lat_percentiles=1 --output-format=json \
        "--output=$result.json" "$@" > "$T/fio.log" || die "fio"
}
# beside COUNTER: measures the commits, and the bytes that the command COUNTER reports meanwhile
beside() {
    local bytes from=${EPOCHREALTIME/./}
    bytes=$($1)
    measure "${commits[@]}"
    echo $(($($1) - bytes)) $(((${EPOCHREALTIME/./} - from) / 1000)) > "$result.bytes"
}
received_by_c() { awk '$1 == "pbx-c:" { print $10 }' /proc/net/dev; }
zeroed() { echo $(($(wc -l < "$T/zeroed") << 30)); }
is_receiving() { [ "$(received_by_c)" -gt $(($1 + (4 << 20))) ]; }
# returns_after MIB: pbx-c misses that much data, and returns
returns_after() {
    local bytes
    shape unshaped
    kill9 pbx-c
    fill "$1"
    shape "$link"
    bytes=$(received_by_c)
    start pbx-c
    wait_for 60 "pbx-c receives data" is_receiving "$bytes"
    beside received_by_c
}

fill 640
for ((round = 1; round <= rounds; round++)); do
    for link in $links; do
        for situation in $situations; do
            settle
            shape "$link"
            result=$T/results/$round.$situation.repld.$link
            case $situation in
                alone) measure "${commits[@]}" ;;
                calls) measure "${commits[@]}" "${calls[@]}" ;;
                copy) measure "${commits[@]}" "${copy[@]}" ;;
                # The queue of "replctl attach" lets 32 requests through.
                shared) measure "${commits[@]}" "--uri=$(uri pbx-a copy)" --offset=624M "${copy[@]}" --size=624M --iodepth=32 ;;
                day) measure "${commits[@]}" "${calls[@]}" "${copy[@]}" ;;
                copy-alone)
                    # repld limits a copy for 10 s after the last commit.
                    sleep 10
                    measure "${copy[@]}"
                    ;;
                zeroing)
                    : > "$T/zeroed"
                    /usr/bin/python3 -um nbd -u "$(uri pbx-a empty)" -c '
import itertools
for gib in itertools.cycle(range(512)):
    h.zero(1 << 30, gib << 30)
    print(gib)' >> "$T/zeroed" &
                    beside zeroed
                    kill $!
                    wait $! 2> /dev/null
                    ;;
                verify)
                    ctl pbx-a verify > "$T/verify.log" 2>&1 &
                    measure "${commits[@]}"
                    kill -0 $! 2> /dev/null || die "the verification has ended before the measurement"
                    ctl pbx-a verify --stop >> "$T/verify.log" 2>&1 || die "verify --stop"
                    wait $!
                    ;;
                catch-up) returns_after 384 ;;
                resync) returns_after 640 ;;
                *) die "no situation $situation" ;;
            esac
            say "round $round of $rounds, $link: $situation" >&2
        done
    done
done
/usr/bin/python3 "$benches/day.py" "$T/results"
