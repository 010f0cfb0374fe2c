#!/bin/bash
# Tests the failover of a phone system during a call and during registrations: another host must
# continue both. Three hosts in namespaces run tools/manager/pbx, as in docs/guides/pbx.md. SIPp phones
# outside use only the virtual address.
#
#   integration/real/pbx/pbx.sh [OPTION...]
#
# By default there is one loss, and then another with planted faults that the checks must find.
#
#   --plant "NAME..."   one loss with these faults: registrations calls ports recordings cache
#   --rounds N          N losses; prints the medians of the phones' outage and of its steps
#   --lease MS          sets lease_ms, and leaves disk_timeout_ms at its default
#   --loss WHAT         instead of a power cut, kills repld (repld) or the SIP server (pbx), or
#                       stops auto-failover (stop)
#   --aged              ages the cluster first, on disks with a cloud's limits
#   --pacemaker         uses Corosync and Pacemaker instead of `replctl auto-failover`
. "$(dirname "$0")/../lib.sh"
. "$here/cluster-page.sh"
. "$here/cluster-hosts.sh"
. "$here/cluster-install.sh"
. "$here/cluster-faults.sh"
. "$here/pbx/pbx-hosts.sh"
. "$here/pbx/pbx-pacemaker.sh"
. "$here/pbx/pbx-phones.sh"
. "$here/past.sh"

planted=() rounds=1 SWEEP=${SWEEP:-0} loss=power aged=
while [ $# -gt 0 ]; do
    case $1 in
        --pacemaker)
            pacemaker=yes
            shift
            continue
            ;;
        --aged)
            aged=yes
            shift
            continue
            ;;
        --plant) read -ra planted <<< "$2" ;;
        --rounds) rounds=$2 ;;
        --lease) timeouts="lease_ms = $2" ;;
        --loss) loss=$2 ;;
        *) echo "usage: pbx.sh [--aged] [--pacemaker] [--plant \"NAME...\" | --rounds N] [--lease MS] [--loss power|repld|pbx|stop]" >&2; exit 2 ;;
    esac
    shift 2
done

install_pbx
python() { /usr/bin/python3 "$here/pbx.py" "$@"; }

# plant NAME: makes a plausible mistake in the installed phone system. It takes effect at the next
# start.
plant() {
    local file script
    case $1 in
        registrations) file=kamailio.cfg script='/"usrloc", "db_mode"/s/1/2/' ;;
        calls) file=kamailio.cfg script='/"dialog", "db_mode"/s/1/0/' ;;
        ports) file=serve script='s/--appendonly yes/--appendonly no/' ;;
        recordings) file=serve script='/^keep_recordings$/d' ;;
        cache) file=serve script='s/,commit=1,nodelalloc//' ;;
        *) echo "pbx.sh: no fault $1 is known" >&2; exit 2 ;;
    esac
    cp "$T/usr/lib/replicator/pbx/$file" "$T/sound"
    # Overwrite the file in place, so that the running hosts see the change through their overlays.
    sed "$script" "$T/sound" > "$T/usr/lib/replicator/pbx/$file"
    ! cmp -s "$T/usr/lib/replicator/pbx/$file" "$T/sound" || die "there is nothing to plant $1 in"
}
for fault in "${planted[@]}"; do plant "$fault"; done

[ -z "$aged" ] || for n in "${names[@]}"; do mount_cloud_disk "$n" "$T/$n/data"; done
boot_pbx

# has_moved HOST: whether another host serves, and this one does not
has_moved() {
    for active in "${names[@]}"; do [ "$active" = "$1" ] || ! has_address "$active" || break; done
    [ "$active" != "$1" ] && has_address "$active" && ! has_address "$1"
}
# stays HOST: whether the host still serves. A SIP server that dies alone is restarted in place.
stays() { active=$1 && has_address "$1"; }

# Prints the failover steps on $active, with their times.
steps() {
    sort -n <(sed -n 's/ pbx: / /p' "$T/$active"/var/log/{failover,pbx}.log 2> /dev/null) \
        <(awk -v host="$active" '$2 == "fencing" || $2 == "resource" && $4 == host && $3 ~ /:(promote|start)$/ && $3 !~ /dummy/ { print $1, $3 }' "$T"/*/host/alerts | sort -u -k 2)
}
# report KILLED: prints the time from the loss to the phones' next answer, and each step's share
report() {
    local silence
    read -ra silence <<< "$(python silence "$round/phones.txt" "$1")"
    # Each step is charged with the time since the previous step.
    awk -v killed="$1" -v answer="${silence[2]}" '
        BEGIN { from = killed; printf "%.3f until the next answer", answer - killed }
        $1 > killed && $1 < answer { printf ", %.3f %s", $1 - from, substr($0, index($0, " ") + 1); from = $1 }
        END { printf ", %.3f answered\n", answer - from }' <(steps) | tee -a "$T/outages"
}

# The kinds of loss, and the recovery from each.
lose_power() { power_off "$1"; }
lose_repld() { enter "$1" pkill -KILL -x repld; }
lose_pbx() { enter "$1" pkill -KILL -x kamailio; }
lose_stop() { enter "$1" pkill -TERM -f "replctl auto-failover"; }
back_from_power() { power_on "$1"; }
back_from_repld() { :; }
back_from_pbx() { :; }
back_from_stop() { :; }
declare -F "lose_$loss" > /dev/null || { echo "pbx.sh: --loss is power, repld, pbx or stop, not $loss" >&2; exit 2; }

# prepare_anew HOST: restarts the host's standby programs, which were started before the faults were
# planted
prepare_anew() {
    local before
    wait_for 60 "$1 is prepared" is_prepared "$1" ''
    before=$(enter "$1" cat /run/pbx/standby)
    enter "$1" pkill -KILL -x kamailio
    wait_for 60 "$1 is prepared anew" is_prepared "$1" "$before"
}
# is_prepared HOST BEFORE: whether standby programs wait on the host, with other pids than BEFORE
is_prepared() {
    local now
    now=$(enter "$1" cat /run/pbx/standby 2> /dev/null) && [ -n "$now" ] && [ "$now" != "$2" ]
}

# lose_host NAME: causes the loss during a call and registrations, and collects the problems in
# $wrong
lose_host() {
    local killed lost
    wait_for 60 "the disk is whole" is_whole
    [ -z "$pacemaker" ] || wait_for 60 "the cluster is whole" settled
    wrong=()
    pick_up "$1"
    killed=$EPOCHREALTIME lost=$active
    "lose_$loss" "$lost"
    [ -z "$pacemaker" ] || beside_dummy "$killed"
    # Run no other check before this, because it would take processor time from the failover.
    wait_for 60 "phones register again" answered phones REGISTER 40 "$killed"
    if [ "$loss" = pbx ]; then stays "$lost" || die "$lost does not go on"; else wait_for 30 "another host serves" has_moved "$lost"; fi
    say "$lost was lost, $active serves; in seconds: $(report "$killed")"
    [ -z "$pacemaker" ] || compare_with_dummy
    compare_after "$killed"
    "back_from_$loss" "$lost"
}

wait_for 30 "the phone system serves" serves
say "$active serves"
[ -z "$aged" ] || age_cluster "$active" /srv/pbx "$bin/age"
run_said "$active" account
softphone alice correct-horse
for ((n = 1; n <= rounds; n++)); do
    lose_host "loss$n"
    [ ${#wrong[@]} = 0 ] || die "${#wrong[@]} things were wrong"
done
if [ "$rounds" != 1 ]; then python medians "$T/outages"; fi
[ -z "$pacemaker" ] && [ ${#planted[@]} = 0 ] && [ "$rounds" = 1 ] || exit 0

# Repeat the loss with planted faults. The checks must find each of them, and nothing else.
planted=(registrations recordings)
for fault in "${planted[@]}"; do plant "$fault"; done
for n in "${names[@]}"; do [ "$n" = "$active" ] || prepare_anew "$n"; done
wait_for 60 "the disk is whole" is_whole
# Move the service, so that it starts with the faults. SWEEP selects which other kind of loss does
# that.
ways=(stop repld) before=$active
way=${ways[${SWEEP//[!0-9]/0} % 2]}
"lose_$way" "$before"
wait_for 30 "another host takes over" has_moved "$before"
say "$active serves, after $before lost its $way, with faults: ${planted[*]}"
lose_host planted
found=$(printf '%s\n' "${wrong[@]%%:*}" | sort -u | xargs)
[ "$found" = "$(printf '%s\n' "${planted[@]}" | sort | xargs)" ] || die "of the planted faults these were found: $found"
say "the planted faults were found"
