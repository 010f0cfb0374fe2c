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

# A fence that leaves the power on proves nothing to the disk.
run "$active" "cibadmin -C -o resources -X '<primitive id=\"dump\" class=\"stonith\" type=\"fence_kdump\"/>'"
expect "$active" 0 "replctl check" "with dump, which leaves the power on"
expect "$active" 0 "replctl status --all" "$remedies"
run "$active" "crm_resource --delete -r dump -t primitive && crm_resource --cleanup"

# The usual ban keeps a device from its own target. This one has the wrong host.
run "$active" "pcs constraint location power_${active#pbx-} avoids $standby"
expect "$active" 0 "replctl status --all" "^pbx is degraded" "is banned from $standby"
follow_check "$standby"
run "$active" "crm_resource --ban -r power_${active#pbx-} --node $standby --lifetime PT10M"
expect "$active" 0 "replctl status --all" "^pbx is degraded" "is banned from $standby"
follow_check "$standby"
