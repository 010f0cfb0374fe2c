# shellcheck shell=bash disable=SC2154
# Changes of the fence, and work on a standby, restart nothing. Only the configuration turns the reset on.
for delay in 2 0; do undisturbed run "$active" "crm_resource -r fence -p pcmk_delay_max -v $delay"; done
undisturbed run "$standby" "systemctl restart corosync pacemaker"

# A host that was fenced without a reboot is unfenced too.
for n in "${others[@]}"; do undisturbed run "$active" "repl-fence fence $n"; done

resets() { on "$active" "systemctl is-active replicator-reset@pbx" | grep -qx "$1"; }
undisturbed run "$active" "cibadmin --delete-all --force --xpath '//*[@id=\"cl_reset\" or @rsc=\"cl_reset\"]'"
wait_for 10 "the reset is off" resets inactive
undisturbed follow_check "$active"
wait_for 10 "the reset is on" resets active
