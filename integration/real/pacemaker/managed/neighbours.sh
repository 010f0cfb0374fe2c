# shellcheck shell=bash disable=SC2154
# A second disk joins a cluster that has the first one, and the admin's own resources and settings. It
# is loaded with the other shell. Nothing restarts, and a lost host loses both disks and a shared one.
spoils_site
[ "$layout" = three ] || skip "the situation needs three data hosts in namespaces"
rec="replctl --config /etc/replicator/rec.toml"
is_rec_whole() { gives "$1" 0 "$rec status --all" '^rec is ok.*Pacemaker would move'; }
# The agent Dummy creates this file at each start.
shelf_start() { for n in "${hosts[@]}"; do on "$n" "stat -c '$n %y' /run/Dummy-files_rec.state" 2> /dev/null; done; }

run "$active" "crm_attribute -n stonith-timeout -v 240s && crm_attribute -t rsc_defaults -n resource-stickiness -v 50 &&
    crm -F configure primitive files_rec ocf:pacemaker:Dummy"
follow_check "$active"
settle
started=$(shelf_start)
[ -n "$started" ] || die "the admin's resource does not run"

expect pbx-a 0 "replctl init rec $(for n in "${hosts[@]}"; do printf -- '--node %s=10.0.0.%s:7790 ' "$n" "${number_of[$n]}"; done) \
    --volume data=64MiB --journal 16MiB --start"
command=$(init_for_others < "$T/said.log")
for n in "${hosts[@]:1}"; do run "$n" "$command"; done
run pbx-a "$rec promote && $rec attach data /dev/rec-data && mkfs.ext4 -q /dev/rec-data && $rec detach /dev/rec-data && $rec demote"
[ "$cluster_shell" = crm ] && shell=pcs load="sh rec.txt" || shell=crm load="crm configure load update rec.txt"
expect pbx-a 0 "$rec pacemaker --mount data=/srv/rec --address 192.0.2.20/24 --shell $shell > rec.txt" \
    "source already sets the source address" "fencing level 1 of pbx-a from unset to fence,fence_rec"
! grep -E "property|default" "$T/said.log" || die "the second disk changes the cluster's settings"
load_second() {
    run pbx-a "$load"
    wait_for 40 "the second disk runs" is_rec_whole pbx-a
}
undisturbed load_second
[ "$(shelf_start)" = "$started" ] || die "the admin's resource has restarted"
expect "$active" 0 "crm_attribute -q -n stonith-timeout; crm_attribute -q -t rsc_defaults -n resource-stickiness" ^240s$ ^50$
for config in pbx rec; do expect "$active" 0 "replctl --config /etc/replicator/$config.toml check" '^ok  *pacemaker'; done

say "the default requires=fencing, which version 0.6.0 always set, disables the unfencing of a shared disk"
cat > "$T/fence_shelf" << 'END'
#!/bin/sh
while IFS== read -r key value; do case $key in action) action=$value ;; nodename) host=$value ;; esac; done
case $action in
    metadata) echo '<resource-agent name="fence_shelf"><parameters/><actions><action name="on"/><action name="off"/><action name="monitor"/></actions></resource-agent>' ;;
    on | off) echo "$action $host" >> /mnt/backup/shelf ;;
esac
END
for n in "${hosts[@]}"; do put "$n" /usr/sbin "$T/fence_shelf"; done
add_shelf() {
    run "$active" "cibadmin --delete-all --force --xpath //fencing-topology &&
        crm -F configure primitive shelf stonith:fence_shelf params pcmk_host_list=pbx-a,pbx-b,pbx-c meta provides=unfencing"
    is_idle "$active"
    expect "$active" 0 "replctl check" "no resource waits until shelf" "requires from fencing to unset" "no fencing level joins fence and "
    follow_check "$active"
    run "$active" "cibadmin --query --scope fencing-topology | sed 's/fence,//' | cibadmin --replace --scope fencing-topology --xml-pipe"
    expect "$active" 0 "replctl check" "no fencing level joins fence and "
    follow_check "$active"
}
undisturbed add_shelf
[ "$(shelf_start)" = "$started" ] || die "the repair has restarted the admin's resource"
expect "$active" 105 "crm_attribute -t rsc_defaults -n requires"

power_off "$active"
wait_for 40 "another host takes over" has_left "$active"
grep -qx "off $active" "$T/storage/shelf" || die "$active keeps the shared disk"
for config in pbx rec; do expect "$standby" 0 "repl-fence --config /etc/replicator/$config.toml status --json" "\"$active\": *true"; done
