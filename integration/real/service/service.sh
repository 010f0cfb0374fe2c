#!/bin/bash
# Runs a small declared service on three hosts with systemd: two volumes, an IPv4 and an IPv6
# address, two units and a probe. No address may ever be on two hosts.
. "$(dirname "$0")/../lib.sh"
. "$here/service/service-site.sh"
boot_service_hosts "${names[@]}"

cat > "$T/units/base.service" << 'END'
[Service]
ExecStartPre=/bin/sh -c 'rm -f /run/hangs; echo +%N@%H >> /var/lib/state/log'
ExecStart=/bin/sleep infinity
ExecStopPost=-/bin/sh -c 'echo -%N@%H >> /var/lib/state/log'
END
cp "$T/units/base.service" "$T/units/top.service"
create_nodes data=32MiB calls=32MiB << 'END'
address = ["192.0.2.10/24", "2001:db8::10/64"]
mount = { data = "/srv/pbx", calls = "/srv/calls" }
directories = { data = ["/var/lib/state"], calls = ["/var/spool/the calls"] }
units = ["base", "top"]
probe = "command:test ! -e /run/hangs && test ! -e /run/broken"
END
for n in "${names[@]}"; do run "$n" "mkdir /var/lib/state"; done

is_ok() { says "$1" "pbx is ok: ${2:-$1} serves"; }
log_ends() { [[ $(on "$1" "xargs < /var/lib/state/log") == *"$2" ]]; }
top_pid() { on "$1" "systemctl show -P MainPID top"; }
is_clean() { on "$1" "! grep -q ' /srv/\| /var/lib/state\| /var/spool' /proc/mounts && ! systemctl -q is-active base top"; }
# moved_from HOST: whether another host has the addresses. Sets $active to it.
moved_from() { active=$(holders "${addresses[0]}") && [[ $active == pbx-? && $active != "$1" ]]; }

run pbx-a "replctl promote --timeout 120"
run pbx-a "replctl attach data /dev/data && mkfs.ext4 -q /dev/data && mount -o X-mount.mkdir /dev/data /srv/pbx"
run pbx-a "mkdir -p /srv/pbx/var/lib/state && systemctl start replicator-failover@pbx"
wait_for 30 "the blank volume is named" says pbx-a "volume calls has no*system"
run pbx-a "replctl service stop"
is_clean pbx-a || die "the failed start has left something"
run pbx-a "mkdir -p 'tree/var/spool/the calls' && replctl attach calls /dev/calls && mkfs.ext4 -q -d tree /dev/calls"
say "a start takes over a mount, formats no volume, and undoes itself"

run pbx-b "systemctl start top"
for n in pbx-b pbx-c; do run $n "systemctl start replicator-failover@pbx"; done
run pbx-a "replctl service start"
wait_for 30 "the service runs" is_ok pbx-a
wait_for 30 "the Secondary's unit is stopped" is_clean pbx-b
run pbx-b "rm /var/lib/state/log && ! systemctl start top && ! grep -s + /var/lib/state/log"
wait_for 10 "the refusal has a message" on pbx-b "journalctl | grep 'top.service may not start here' > /dev/null"
say "a Secondary's units are stopped, and do not start"

# Nothing talks to the addresses, so only an announcement can correct these entries.
for ip in "${addresses[@]}"; do outside ip neighbour replace "$ip" dev br1 lladdr 02:00:00:00:01:01 nud stale; done
run pbx-a "cd '/var/spool/the calls' && echo kept > file && systemd-run --same-dir sleep infinity"
# Like a container, this process keeps the file systems mounted, so that no unmount flushes them.
run pbx-a "systemd-run --property=Type=exec unshare --mount --propagation private sleep infinity"
run pbx-c "replctl move pbx-b"
log_ends pbx-b "+base@pbx-a +top@pbx-a -top@pbx-a -base@pbx-a +base@pbx-b +top@pbx-b" || die "the order of the units"
run pbx-b "grep kept '/srv/calls/var/spool/the calls/file'"
is_clean pbx-a || die "the move has left something"
is_announced() { [[ $(outside ip neighbour show "$1") == *02:00:00:00:01:02* ]]; }
for ip in "${addresses[@]}"; do wait_for 5 "$ip is announced" is_announced "$ip"; done
say "a move keeps the order and the cached writes, ignores other users of the mounts, and is announced"

pid=$(top_pid pbx-b) changes=$(address_history "${addresses[0]}")
run pbx-b "systemctl reload replicator-failover@pbx"
wait_for 30 "the service runs" is_ok pbx-b
[ "$(top_pid pbx-b)" = "$pid" ] && [ "$(address_history "${addresses[0]}")" = "$changes" ] || die "the reload has interrupted the service"
say "a new auto-failover continues with the units and the addresses"

password=$(on pbx-b "replctl web --hash-password anna" <<< "a long password" | grep '^"anna"') || die "no hash"
for n in "${names[@]}"; do
    run "$n" "cat >> /etc/replicator/pbx.toml" <<< $'calls = "command:echo 7"\n[web]\nlisten = "0.0.0.0:9784"\n[web.passwords]\n'"$password"
    run "$n" "replctl adjust"
done
wait_for 10 "the new setting counts the calls" on pbx-b "replctl status --all | grep '7 calls' > /dev/null"
wait_for 10 "the page listens" on pbx-b "ss -Hltn 'sport = 9784' | grep -q ."
# is_left SED-SCRIPT TEXT [STATUS]: adjust must name what that edit leaves to do, and accept the old
# file again. Meanwhile the status on another host must contain STATUS.
is_left() {
    local file=/etc/replicator/pbx.toml
    run pbx-b "cp $file before && sed -i '$1' $file && replctl adjust | grep '^left to do: .*$2'"
    [ $# = 2 ] || wait_for 5 "the status says $3" says pbx-a "$3"
    run pbx-b "cp before $file && replctl adjust"
}
is_left 's/^probe = .*/probe = "command:false"/' "the new probe would end the calls" "pbx-b has not loaded its changes to ?service"
is_left 's/^units = .*/units = ["base"]/' "until its next start"
run pbx-b "systemd-run --socket-property=ListenStream=0.0.0.0:9785 true"
is_left 's/:9784/:9785/' "it does not listen"
for n in "${names[@]}"; do run "$n" "sed -i '/^calls = /,\$d' /etc/replicator/pbx.toml && replctl adjust"; done
run pbx-c "sed -i 's/\"top\"/\"tpo\"/' /etc/replicator/pbx.toml"
wait_for 5 "the status names a forgotten adjust" says pbx-a "pbx-c has not loaded its changes to ?service"
run pbx-c "replctl adjust | grep '^left to do: .*tpo.service is not installed'"
run pbx-c "sed -i s/tpo/top/ /etc/replicator/pbx.toml && replctl adjust"
for key in address probe; do
    run pbx-c "cp /etc/replicator/pbx.toml before && sed -i '/^$key = /{s/0.2.10/0.2.19/; s/hangs/hnags/}' /etc/replicator/pbx.toml && replctl adjust"
    wait_for 5 "the status names the key" says pbx-a "pbx-c has another $key"
    run pbx-a "! replctl move pbx-c 2> refusal && grep 'pbx-c has another $key' refusal"
    run pbx-c "cp before /etc/replicator/pbx.toml && replctl adjust"
done
! says pbx-a "has not loaded" || die "the status still asks for adjust"
run pbx-c "systemctl enable repld@pbx && grep 'does not start at boot' <(replctl check) && systemctl disable repld@pbx"
run pbx-b "! ss -Hltn 'sport = 9784' | grep . && replctl adjust | grep -x 'nothing has changed'"
wait_for 30 "the service runs" is_ok pbx-b
[ "$(top_pid pbx-b)" = "$pid" ] && [ "$(address_history "${addresses[0]}")" = "$changes" ] || die "adjust has interrupted the service"
say "one adjust applies a change to auto-failover and the web page"

for n in "${names[@]}"; do cut_cable "$n" replication; done
wait_for 20 "the addresses go" addresses_are_on ""
for n in pbx-a pbx-c; do wait_for 20 "the lease ends on $n" on $n "replctl status --json | grep '\"lease_left_ms\": *0' > /dev/null"; done
for n in pbx-a pbx-c pbx-b; do mend_cable $n replication; done
wait_for 30 "the service continues" is_ok pbx-b
run pbx-b "systemctl kill --signal=KILL base"
wait_for 20 "the unit is started again" log_ends pbx-b "+top@pbx-b -base@pbx-b +base@pbx-b"
continuations() { grep -c 'continuing with the service' "$T/pbx-b-failover.log"; }
has_continued() { [ "$(continuations)" = $((earlier + 1)) ]; }
earlier=$(continuations)
run pbx-b "systemctl kill --signal=KILL replicator-failover@pbx || :"
wait_for 20 "the next auto-failover continues" has_continued
wait_for 30 "the service runs" is_ok pbx-b
[ "$(top_pid pbx-b)" = "$pid" ] || die "a healthy unit was restarted"
say "a unit outlives an outage of the switch, a crash of another unit, and a killed auto-failover"

run pbx-b "replctl maintenance on && touch /run/hangs"
wait_for 20 "the probe's failure shows" says pbx-b "does not answer"
cut_cable pbx-b replication
wait_for 20 "the addresses go" addresses_are_on ""
mend_cable pbx-b replication
wait_for 30 "the addresses return" addresses_are_on pbx-b
[ "$(top_pid pbx-b)" = "$pid" ] || die "a unit was restarted in maintenance"
say "in maintenance only the addresses follow the lease"

wait_for 30 "maintenance ends" on pbx-b "replctl maintenance off > /dev/null 2>&1"
wait_for 30 "the restart in place" log_ends pbx-b "-top@pbx-b -base@pbx-b +base@pbx-b +top@pbx-b"
wait_for 30 "the service runs" is_ok pbx-b
run pbx-b "touch /run/broken"
wait_for 30 "the service moves" moved_from pbx-b
run pbx-b "rm /run/broken"
wait_for 30 "the service runs" is_ok "$active"
say "a hung service is restarted in place, and moves when it hangs again"

for fault in "kill --signal=STOP" "kill --signal=KILL" ""; do
    old=$active
    cut_cable "$old" replication
    [ -z "$fault" ] || run "$old" "systemctl $fault replicator-failover@pbx || :"
    wait_for 30 "another host takes over" moved_from "$old"
    run "$old" "systemctl is-active top"
    mend_cable "$old" replication
    wait_for 40 "$old cleans up" is_clean "$old"
    wait_for 40 "the service runs" is_ok "$active"
    say "a host that is cut off is silent, and gives up when it sees the new term${fault:+, also after systemctl $fault}"
done

run "$old" "rm /etc/systemd/system/top.service && systemctl daemon-reload"
wait_for 20 "the missing unit shows" says "$active" "top.service is not"
say "a Secondary that lacks a unit is reported"

for ip in "${addresses[@]}"; do
    ! address_history "$ip" | grep 'pbx-. pbx-.' || die "$ip was on two hosts"
done
say "no address was ever on two hosts"
