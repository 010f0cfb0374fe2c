# shellcheck shell=bash disable=SC2154
# The host that had continued alone boots beside a forced one, which serves without Corosync. It fences
# nobody, and the verdict's steps lead back to Pacemaker.
spoils_site
old=$active new=$standby
with_power shut_down "$new"
wait_for 20 "$old serves alone" serves_alone "$old"
kill_host "$old"
repair_host "$new"
run "$new" "systemctl stop pacemaker corosync"
wait_for 20 "the verdict offers the force" gives "$new" 0 "replctl status --all" "promote --force"
run "$new" "printf 'pbx\n$old\n' | replctl promote --force"
run "$new" "replctl attach data /dev/pbx-data && mount -o X-mount.mkdir /dev/pbx-data /srv/pbx && systemctl start asterisk"
: > "$T/storage/acks"
before=$(fences)
repair_host "$old"
wait_for 30 "Pacemaker has probed the disk" gives "$old" 0 "cibadmin -Q -o status" 'id="repl_last_0"'
wait_for 60 "the agent has decided" gives "$old" 1 "pgrep -f '[o]cf end-wait'"
expect "$old" 0 "corosync-quorumtool -s || true" "Quorate: *No"
for n in "${hosts[@]}"; do
    expect "$n" 0 "replctl status --all" "^pbx is degraded: $new serves" "systemctl disable --now pacemaker"
    ! grep 'start pacemaker\|enable --now\|cancel_wait' "$T/said.log" || die "a step on $n would stop the service"
done
[ "$(fences)" = "$before" ] && serves "$new" || die "$new was disturbed"

run "$old" "systemctl disable --now pacemaker && systemctl stop corosync"
run "$old" "printf 'pbx\n$old\n' | $(grep -o -m 1 'replctl invalidate.*' "$T/said.log")"
run "$new" "echo $old | replctl replace $old"
wait_for 30 "the verdict leads back" gives "$new" 0 "replctl status --all" "unmount, detach and demote"
run "$new" "systemctl stop asterisk && umount /srv/pbx && replctl detach /dev/pbx-data && replctl demote"
each "$(grep -o -m 1 'systemctl enable .*' "$T/said.log")"
settle
