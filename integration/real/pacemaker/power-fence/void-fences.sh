# shellcheck shell=bash disable=SC2154
# A device that is not known to end a host keeps every fence from counting, and the verdict says so.
spoils_site
each "cp /usr/sbin/fence_ipmilan /usr/sbin/fence_mine"
run "$active" "pcs stonith create mine fence_mine pcmk_host_list=$standby"
expect "$active" 0 "replctl status --all" "^pbx is degraded" "fence_mine, which is not known to end a host"
run "$active" "$(grep -o -m 1 'crm_resource [^;]*replicator-ends-host[^;]*' "$T/said.log")"
settle
run "$active" "pcs stonith delete mine"

# Like Debian's agent, this one succeeds when its target answers no ping.
each "sed 's/^    off | reboot)/& exit 0/' /usr/sbin/fence_ipmilan > /usr/sbin/fence_crosslink && chmod +x /usr/sbin/fence_crosslink"
for n in "${hosts[@]}"; do
    run "$active" "pcs stonith create ping_$n fence_crosslink pcmk_host_list=$n meta replicator-ends-host=true &&
        pcs stonith level add 1 $n power_${n#pbx-} && pcs stonith level add 2 $n ping_$n"
done
expect "$active" 0 "replctl check" "only sends pings"
expect "$active" 0 "replctl status --all" "^pbx is degraded" "only sends pings"
is_idle "$active"
set_switch fails
cut_links "$standby"
wait_for 40 "the pings count as a fence" gives "$active" 0 "stonith_admin --history $standby --output-as=xml" 'status="success"'
wait_for 40 "the other host has done the same" gives "$standby" 0 "stonith_admin --history $active --output-as=xml" 'status="success"'
wait_for 20 "the standby is to take over" gives "$standby" 0 "crm_mon -1" "^ *\* *Online: . $standby .$"
is_idle "$standby"
! serves || die "$(last_host) serves after a fence that has stopped nothing"
