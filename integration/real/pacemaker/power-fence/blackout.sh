# shellcheck shell=bash disable=SC2154
# After both hosts have lost power, one alone stays down, unless it had continued alone.
stays_down() {
    local before
    before=$(wc -l < "$T/storage/acks")
    repair_host "$1"
    wait_for 30 "the verdict explains the wait" gives "$1" 0 "replctl status --all" "^pbx is down.*$2 .*so $1 stays down until it is back"
    wait_for 30 "Pacemaker has probed the disk" gives "$1" 0 "cibadmin -Q -o status" 'id="repl_last_0"'
    # Not even an admin who ends Corosync's wait gets old data promoted.
    run "$1" "corosync-cmapctl -s quorum.cancel_wait_for_all u8 1"
    wait_for 30 "Pacemaker starts the disk" gives "$1" 0 "crm_mon -1" "Unpromoted: . $1 "
    is_idle "$1"
    [ "$(wc -l < "$T/storage/acks")" = "$before" ] || die "$1 has served"
}
for n in "${hosts[@]}"; do kill_host "$n"; done
stays_down "$active" "$standby"
repair_host "$standby"
settle

kill_host "$standby"
wait_for 40 "$active serves alone" serves_alone "$active"
kill_host "$active"
stays_down "$standby" "$active"
kill_host "$standby"
repair_host "$active"
wait_for 30 "the verdict names Corosync's wait" gives "$active" 0 "replctl status --all" cancel_wait_for_all
wait_for 60 "$active serves alone again" serves_alone "$active"
repair_host "$standby"
