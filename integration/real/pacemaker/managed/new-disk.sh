# shellcheck shell=bash disable=SC2154
# Pacemaker promotes a new disk once all nodes answer, but never a wiped node beside a used one.
spoils_site
[ "$layout" != qdevice ] || skip "the situation wipes a third host"
wipe() { run "$1" "systemctl stop repld@pbx && replctl create --wipe --confirm $1 && systemctl start repld@pbx"; }
has_no_score() { for n in pbx-a pbx-b; do wait_for 10 "$n answers" gives $n 0 "replctl ocf monitor --started" "pbx-. is $1" && expect $n 0 "replctl ocf monitor --started" "score none"; done; }
run pbx-a "crm_resource --meta -r files -p target-role -v Stopped"
typed pbx-a stop
each "systemctl stop pacemaker"
wipe pbx-a
wipe pbx-b
has_no_score "down: this node was recreated"
run pbx-c "systemctl stop repld@pbx"
for n in pbx-a pbx-b; do run $n "systemctl restart repld@pbx"; done
has_no_score "down: freshly created"

wipe pbx-c
each "systemctl start pacemaker"
wait_for 30 "all hosts are online" all_online
run pbx-a "crm_attribute --name stop-all-resources --delete"
wait_for 30 "the device is attached" gives pbx-a 0 "crm_mon -1" "disk.*Started"
! grep Failed "$T/said.log" || die "an action has failed"
