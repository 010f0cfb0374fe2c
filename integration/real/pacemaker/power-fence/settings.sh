# shellcheck shell=bash disable=SC2154
# check names each setting that breaks this layout, and its commands repair those of Pacemaker.
spoil_settings() {
    run "$active" "crm_attribute -n no-quorum-policy -v ignore && crm_attribute -n priority-fencing-delay -D &&
        crm_resource -r ms_repl --meta -d priority && crm_attribute -n stonith-enabled -v false"
    expect "$standby" 0 "replctl check" no-quorum-policy=ignore "no delay lets" "fencing is off"
    expect "$standby" 0 "replctl status --all" "$remedies"
    follow_check "$standby"
}
undisturbed spoil_settings

run "$active" "sed -i 's/two_node: 1/&\n  wait_for_all: 0/' /etc/corosync/corosync.conf"
expect "$active" 0 "replctl check" "wait_for_all: 0.*remove that line"
run "$active" "sed -i /wait_for_all/d /etc/corosync/corosync.conf"
expect "$active" 0 "replctl check" '^ok  *pacemaker'

# The crash kernel's message shows that a host has ended, so that device may stand alone.
run "$active" "cibadmin -C -o resources -X '<primitive id=\"dump\" class=\"stonith\" type=\"fence_kdump\"/>'"
expect "$active" 0 "replctl check" '^ok  *pacemaker'
run "$active" "crm_resource --delete -r dump -t primitive && crm_resource --cleanup"

spoil_timing() {
    run "$active" "crm_attribute -n priority-fencing-delay -D && crm_attribute -n cluster-recheck-interval -D &&
        for n in a b; do crm_resource -r power_\$n -p pcmk_delay_base -v 1s; done && pcs constraint delete power_a_not_on_pbx-a"
    expect "$standby" 0 "replctl check" "the same delay of 1 s" "ten failed fences" "power_a can run on its own target"
    follow_check "$standby"
}
undisturbed spoil_timing

# The usual ban keeps a device from its own target. This one has the wrong host.
run "$active" "pcs constraint location power_${active#pbx-} avoids $standby"
expect "$active" 0 "replctl status --all" "^pbx is degraded" "is banned from $standby"
follow_check "$standby"
run "$active" "crm_resource --ban -r power_${active#pbx-} --node $standby --lifetime PT10M"
expect "$active" 0 "replctl status --all" "^pbx is degraded" "is banned from $standby"
follow_check "$standby"
