# shellcheck shell=bash disable=SC2154
# A fence that presses the power button succeeds only after its target's shutdown. That shutdown must
# not wait for the fence, whether each host has its own device or both share one.
is_shut_down_by_its_fence() {
    local before
    before=$(fences "$standby")
    set_switch button
    block_replication add "$standby"
    wait_for 30 "the button of $standby is pressed" test -e "$switch/pressed-$standby"
    wait_for 30 "$standby is off" has_fenced "$standby" "$before"
    wait_for 20 "$active continues" serves "$active"
    set_switch works
}
undisturbed is_shut_down_by_its_fence

spoils_site
each "cp /usr/sbin/fence_ipmilan /usr/sbin/fence_aws"
run "$active" "pcs stonith create cloud fence_aws pcmk_host_list=pbx-a,pbx-b && pcs stonith delete power_a && pcs stonith delete power_b &&
    pcs constraint location cloud prefers $standby=1000"
expect "$active" 0 "replctl check" "cloud can run on its own target"
follow_check "$active"
wait_for 20 "the device runs on its target" gives "$active" 0 "crm_resource --locate -r cloud" "$standby"
undisturbed is_shut_down_by_its_fence
