# shellcheck shell=bash disable=SC2154
# After a kill of repld, the service returns and no host is fenced. Only the agent's device is
# detached, and not in a restart in place.
device=$(echo /dev/nbd0 | adapted)
fences() { on "$standby" "grep -c 'Operation .\(off\|reboot\). targeting' /var/log/pacemaker/pacemaker.log"; }
fenced=$(fences)
! has_own_kernel "$active" || undisturbed run "$active" "replctl restart"
for _ in 1 2; do
    before=$(starts)
    run "$active" "systemctl kill --kill-who=main -s KILL repld@pbx"
    wait_for 40 "the service starts again" has_restarted "$before"
    settle
done
[ "$(fences)" = "$fenced" ] || die "a host was fenced"

# In maintenance, no action of Pacemaker hides the effect of the unit.
run "$active" "crm_resource --meta -r files -p target-role -v Stopped && crm_resource --wait && crm_attribute -n maintenance-mode -v true"
has_record="ls /run/replicator-attached/dev-*/what"
run "$active" "$has_record && systemctl restart repld@pbx && ! $has_record"
run "$active" "replctl promote && replctl attach data /dev/own && systemctl restart repld@pbx && $has_record && replctl detach /dev/own"
run "$active" "! replctl attach --check data $device && crm_resource --refresh"
follow_status "$active"
