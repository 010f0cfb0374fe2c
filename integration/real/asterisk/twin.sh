#!/bin/bash
# Runs Asterisk and MariaDB twice, side by side: on one unprotected host, and as "replctl protect"
# leaves them, with no time-out changed. Both hold a call with audio, and get the events of
# events.sh. After each, both must take a new call and store its record. The cluster must also keep
# all earlier records, and its virtual address must not have been on two hosts.
# The hosts' disks have a cloud's limits, and the cluster is aged first.
#
# The script prints the table of docs/internals/measurements.md. It fails if the cluster ends a call that
# the single host keeps, or is silent for much longer, unless the event names the promise for that.
#
#   twin.sh                      the events that need no kernel of their own
#   twin.sh --kernel             the others; pbx-a is then a guest, with the kernel's NBD client
#   twin.sh [--kernel] NAME...   only these events
#   twin.sh --list               the names
. "$(dirname "$0")/../lib.sh"
. "$here/asterisk/protected-site.sh"
. "$here/past.sh"

# The cluster may be silent for this much longer, which covers the noise of a busy machine.
margin_seconds=3

kernel=
case ${1:-} in
    --kernel) kernel=1; shift ;;
    --list) for name in "${events[@]}"; do printf '%-26s %s\n' "${needs_kernel[$name]:+--kernel }$name" "${title[$name]}"; done; exit ;;
esac
chosen=()
for name in "${events[@]}"; do [ "${needs_kernel[$name]:-}" != "$kernel" ] || chosen+=("$name"); done
for name in "$@"; do
    [[ " ${chosen[*]} " == *" $name "* ]] || { echo "no event $name; choose from: ${chosen[*]}" >&2; exit 2; }
done
[ $# = 0 ] || chosen=("$@")

# at_both COMMAND...: runs the command for both sites at once, with a processor for each guest
at_both() {
    local first code
    (T=$single PROCESSOR=${processors[0]} "$@") &
    first=$!
    (T=$cluster PROCESSOR=${processors[-1]} "$@")
    code=$?
    wait $first && return $code
}

start_twin() {
    if is_cluster && [ -z "$kernel" ]; then without_limits boot_protected_site; else without_limits boot_site; fi
    ! is_cluster || { find_roles; age_cluster "$active" /srv/pbx; }
    start_held_call
}

# Runs an event, and writes the fate of the call to $T/result. The call goes on from one event to the
# next, and each result begins where the previous one ended.
undergo() {
    local records changes
    find_active
    records=$(count_records %) changes=$(address_history "$address" | wc -l)
    echo "--- $1, at $(date +%T)" >> "$T/commands.log"
    empty_disk_caches
    if is_cluster || [ -z "${only_cluster[$1]:-}" ]; then eval "${action[$1]}"; fi
    settle_site
    if is_cluster; then
        has_records % "$records" || die "$1 has lost call records"
        [ -n "${has_two_holders[$1]:-}" ] || ! address_history "$address" | tail -n +$((changes + 1)) | grep 'pbx-a pbx-b' ||
            die "$1 has put the address on two hosts"
    fi
    takes_calls "$1-$SECONDS"
    call_since "$(< "$T/mark")" > "$T/result"
    set_mark
    [ -z "$kernel" ] || return_to_guest
}
set_mark() { call_mark > "$T/mark"; }
return_to_guest() {
    find_active
    [ "$active" = pbx-a ] || { run pbx-b "replctl move pbx-a"; settle_site; set_mark; }
    ! is_cluster || run pbx-a "grep '^/dev/nbd.* $mariadb_data ' /proc/mounts"
}

fate() { if [ "$1" = 0 ]; then echo kept; else echo "**ended**"; fi; }
# exceeds A B MARGIN
exceeds() { awk "BEGIN { exit !($1 > $2 + $3) }"; }

# Prints the row of an event, and adds to $failures.
judge() {
    local single_ended single_silence ended silence why=
    read -r single_ended single_silence < "$single/result"
    read -r ended silence < "$cluster/result"
    if [ "$ended" -gt "$single_ended" ]; then
        if [ "${allowed[$1]:-}" = end ]; then why=${promise[$1]}; else failures+=("$1 ends the call"); fi
    elif [ -n "${allowed[$1]:-}" ]; then
        ! exceeds "$silence" "$single_silence" 0 || why=${promise[$1]}
    elif exceeds "$silence" "$single_silence" $margin_seconds; then
        failures+=("$1 is silent for $silence s")
    fi
    echo "| ${title[$1]} | $(fate "$single_ended") | $single_silence | $(fate "$ended") | $silence |${why:+ $why} |"
}

need nft fsfreeze
need_site
read -ra processors < <(/usr/bin/python3 -Sc 'import os; print(*sorted(os.sched_getaffinity(0)))')
keep_in_memory
# A site's directory also names its control group, so the name must be unique.
single=$T/${T##*/}-single cluster=$T/${T##*/}-cluster
mkdir "$single" "$cluster"
T=$single make_site "twin${kernel:+-kernel}-single" pbx-a
T=$cluster make_site "twin${kernel:+-kernel}-cluster" pbx-a pbx-b pbx-w
if [ -n "$kernel" ]; then
    T=$cluster give_own_kernel pbx-a
    # A guest is slow, so the single host is one only if an event acts on it.
    for name in "${chosen[@]}"; do
        [ -n "${only_cluster[$name]:-}" ] || { T=$single give_own_kernel pbx-a; break; }
    done
fi
for site in "$single" "$cluster"; do T=$site each_host give_cloud_disk; done
at_both start_twin && at_both set_mark || exit 1
[ -z "$kernel" ] || T=$cluster return_to_guest
say "both sites hold a call"

failures=()
echo "| event | one host: call | silence | cluster: call | silence | the promise, if the cluster does worse |"
echo "|---|---|--:|---|--:|---|"
for name in "${chosen[@]}"; do
    at_both undergo "$name" || { failures+=("a site did not recover from $name"); break; }
    judge "$name"
    cut -d ' ' -f 1 /proc/loadavg >> "$T/loads"
done
[ ! -e "$T/loads" ] || say "load average $(sort -n "$T/loads" | sed -n '1h; ${H; x; s/\n/ to /p}') on $(nproc) CPUs"
[ ${#failures[@]} = 0 ] || { printf 'FAILED: %s\n' "${failures[@]}" >&2; exit 1; }
