#!/bin/bash
# Counts the false failovers of the included phone system for one lease. Three hosts in namespaces
# serve phones without any injected fault, so every stop of the service is a false alarm.
#
#   benches/real/lease.sh LEASE_MS [SECONDS]      3600 seconds by default
#
# 60 phones register once a minute each, and one recorded call follows the other. disk_timeout_ms
# keeps its default of 30 s. Several leases can run side by side. The raw record stays
# in target/lease-LEASE_MS.
#
# `integration/real/pbx/pbx.sh --lease LEASE_MS --rounds N` measures the time of a real failover.
bench=$(cd "$(dirname "$0")" && pwd)
. "$bench/../../integration/real/lib.sh"
. "$here/cluster-page.sh"
. "$here/cluster-hosts.sh"
. "$here/cluster-install.sh"
. "$here/pbx/pbx-hosts.sh"
. "$here/pbx/pbx-phones.sh"

[[ $* =~ ^[1-9][0-9]*( [1-9][0-9]*)?$ ]] || { echo "usage: lease.sh LEASE_MS [SECONDS]" >&2; exit 2; }
lease_ms=$1 seconds=${2:-3600}
timeouts="lease_ms = $lease_ms"
round=$bench/../../target/lease-$lease_ms

install_pbx
rm -rf "$round" && mkdir -p "$round" || die "cannot create $round"
boot_pbx
wait_for 30 "the phone system serves" serves
wait_for 60 "the disk is whole" is_whole

# With its default timer, an idle SIPp uses more processor time than the phone system.
frugal=(-timer_resol 50)
enrol phone 60
register_callee || die "the callee does not register"
phone callee callee -p 5070 -mp 6000 -rtp_echo "${frugal[@]}" &
at_end "kill -KILL $!"
phone caller caller -p 5080 -mp 7000 -l 1 -r 1 -recv_timeout 32s "${frugal[@]}" &
at_end "kill -KILL $!"
phone register phones -p 5090 -mp 8000 -inf phones.csv -key port 5090 -r 1 "${frugal[@]}" &
at_end "kill -KILL $!"
wait_for 10 "a call is up" answered caller INVITE 2

say "measuring for $seconds s with lease_ms = $lease_ms"
exec_outside /usr/bin/python3 "$bench/lease.py" watch "$seconds" "$vip" "$active" "$T"/*/var/log/{repld,failover}.log > "$round/record.txt" &
watcher=$!
at_end "kill $watcher"
# Once a minute, renew the callee's registration, and keep the recordings from filling their volume.
until timeout 60 tail --pid $watcher -f /dev/null; do
    serves || continue
    enter "$active" find /srv/recordings -type f -mmin +2 -delete
    register_callee
done
wait $watcher || die "the watcher failed"
/usr/bin/python3 "$bench/lease.py" report "$round"
