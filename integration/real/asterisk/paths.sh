#!/bin/bash
# Checks that a protected Asterisk keeps its calls, its writes and its standby when one of the two
# paths between the hosts fails.
#
#   paths.sh [--list | NAME...]   the situations in paths/, or only the named ones
#
# CUTS is the number of faults in paths/cuts.sh, by default 42. TEST_SEED chooses them. BAD_PATHS
# lists its lasting faults, by default "damaging slow lossy".
# shellcheck disable=SC2154,SC2034
. "$(dirname "$0")/../lib.sh"
. "$here/asterisk/protected-site.sh"
. "$here/bad-networks.sh"

file=/etc/replicator/pbx.toml
# The first addresses of the hosts' two networks.
declare -A prefix_of=([replication]=10.0.0. [phones]=192.0.2.1)

set_up() {
    need nft tc ping
    start_protected_site
    # Without segmentation offload, the switch sees the packets of a real wire.
    both "ip link set eth0 gso_max_segs 1 && ip link set eth1 gso_max_segs 1"
    outside nft 'add table bridge paths; add chain bridge paths lose { type filter hook forward priority 0; }' || skip "no filter on bridges"
}

# lose NETWORK FROM TO [CONDITION]: silently drops the packets from one host to the other
lose() {
    local prefix=${prefix_of[$1]}
    outside nft "add rule bridge paths lose ip saddr $prefix${number_of[$2]} ip daddr $prefix${number_of[$3]} ${4:-} drop" || die "no rule"
}
lose_both_ways() { lose "$1" pbx-a pbx-b "${2:-}"; lose "$1" pbx-b pbx-a "${2:-}"; }
repair() { outside nft flush chain bridge paths lose; }

# paths_of HOST: prints a line for each path, as "10.0.0.2 works used"
paths_of() {
    on "$1" "replctl status --json" | /usr/bin/python3 -Sc 'import json, sys
for path in json.load(sys.stdin)["paths"]: print(path["address"].split(":")[0], path["state"], "used" * path["in_use"])'
}
# uses NETWORK: whether the connection takes that network. pbx-a is the host that dials.
uses() { [[ $(paths_of pbx-a | grep ' used') == "${prefix_of[$1]}2 "* ]]; }
all_paths_work() { [ "$({ paths_of pbx-a; paths_of pbx-b; } | grep -c ' works')" = 4 ]; }
await_first_path() {
    wait_for 10 "all paths work" all_paths_work
    wait_for 30 "the first path is in use" uses replication
}

add_spares() {
    run "$active" "sed -i -E 's/^address *= \"10.0.0.([12]):7789\".*/&\nspare_addresses = [\"192.0.2.1\1:7789\"]/' $file && replctl adjust --all --yes"
}

# Starts a call and the checked writes, and notes the state that no fault of one path may change.
start_load() {
    await_first_path
    start_held_call
    : > "$T/acknowledged"
    # The writer runs in the host's control group, and so ends at a power cut.
    (in_group "$active/init.scope" "$here/asterisk/paths/writer.py" write "$(checked_file "$active")" > "$T/acknowledged" &
        echo $! > "$T/writer")
    at_end stop_writer
    wait_for 10 "the writes begin" has_writes 1
    mark=$(call_mark) began_at=$(date '+%F %T')
}
checked_file() { echo "/proc/$(< "$T/$1/init")/root/var/lib/asterisk/checked"; }
stop_writer() { ! grep -qsa writer.py "/proc/$(< "$T/writer")/cmdline" || kill "$(< "$T/writer")"; }
# check_writes HOST COUNT
check_writes() { "$here/asterisk/paths/writer.py" check "$(checked_file "$1")" "$2" || die "$1 has lost a write"; }
count_writes() { wc -l < "$T/acknowledged"; }
has_writes() { [ "$(count_writes)" -ge "$1" ]; }
await_writes() { wait_for 10 "$1 more writes are acknowledged" has_writes $(($(count_writes) + $1)); }
# longest_write_since COUNT: prints the longest time in seconds that one of the later writes took
longest_write_since() { awk -v from="$1" 'NR > from && $2 > most { most = $2 } END { printf "%.2f\n", most }' "$T/acknowledged"; }

# has_no_harm CAUSE: checks that the call has lasted, and that no host has lost the other one
has_no_harm() {
    local n
    has_no_end "$1"
    for n in pbx-a pbx-b; do
        # A new connection can time out on the faulty path, while the old one stays.
        ! journal $n --since "$began_at" -u repld@pbx -u replicator-failover@pbx | grep -v 'cannot replace the connection' |
            grep -iE 'changes the membership|resync|lease has expired|silenc(e|ed|ing) |promot|timed out' || die "$1 has disturbed $n"
    done
}

# fail_over: cuts the active host's power, and checks all acknowledged writes on the other one
fail_over() {
    local count
    power_off "$active"
    count=$(count_writes)
    wait_for 30 "$standby takes over" on "$standby" "systemctl -q is-active asterisk mariadb && mountpoint -q /var/lib/asterisk"
    check_writes "$standby" "$count"
    say "$standby has taken over, with all $count acknowledged writes"
}

run_situations "$@"
