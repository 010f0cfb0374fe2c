# shellcheck shell=bash disable=SC2154
# Pacemaker gives up after ten failed fences. It still tries a repaired device, without an admin.
has_given_up() { [ "$(compgen -G "$switch/failed-$active*" | wc -l)" -ge 10 ] && gives "$standby" 0 "crmadmin --status $standby" S_IDLE; }
# The delay would only prolong each attempt.
run "$active" "crm_attribute -n priority-fencing-delay -v 0"
set_switch fails
kill_host "$active"
wait_for 60 "Pacemaker gives up" has_given_up
set_switch works
wait_for 60 "$standby takes over" serves "$standby"
run "$standby" "crm_attribute -n priority-fencing-delay -v 10s"
repair_host "$active"
rm "$switch"/failed-*
