# shellcheck shell=bash disable=SC2154
# The host that has stopped first has lost its vote. It can still be promoted after both have started
# again. The hosts' ocf-shellfuncs has no ocf_promotion_score, as before resource-agents 4.12.
each "sed -i '/^ocf_promotion_score()/,/^}/d' /usr/lib/ocf/lib/heartbeat/ocf-shellfuncs"
before=$(fences)
with_power shut_down "$standby"
wait_for 20 "$active serves alone" serves_alone "$active"
run "$active" "crm_standby -v on && crm_resource --wait"
with_power shut_down "$active"
for n in "${hosts[@]}"; do repair_host "$n"; done
wait_for 60 "$standby serves" serves "$standby"
run "$standby" "crm_standby -N $active -D"
[ "$(fences)" = "$before" ] || die "a host was fenced"
