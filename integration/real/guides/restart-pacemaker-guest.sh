# shellcheck shell=bash disable=SC2154
# The part of restart-guest.sh for Pacemaker.

cluster() { crm_mon -1 --output-as=xml 2> /dev/null | xmllint --xpath "$1" - 2> /dev/null; }
# Poll slowly, because crm_mon takes processor time from the cluster.
is_whole() {
    sleep 5
    [ "$(cluster 'concat(count(//resource[@id="repl" and @role="Unpromoted"]), " ", //resource[@id="pbx" and @role="Started"]/node/@name)')" = "2 pbx-a" ]
}
has_controller() { sleep 5 && on "$1" "crm_node --name" > /dev/null 2>&1; }
is_mounted() { sleep 2 && mountpoint -q /srv/pbx; }
# actions: prints the start, stop, promote and demote operations that Pacemaker has run last
actions() { cibadmin --query --scope status | grep -oE 'id="[^"]*_last_0" operation_key="[^"]*"|last-rc-change="[0-9]*"' | paste -sd' ' | grep -oE 'operation_key="[^"]*" last-rc-change="[0-9]*"' | sort; }
is_undisturbed() {
    [ "$(cluster 'count(//failures/failure)')" = 0 ] || fail "Pacemaker has seen a failure: $(crm_mon -1)"
    [ -n "$before" ] && [ "$(actions)" = "$before" ] || fail "Pacemaker has acted: $(crm_mon -1 --operations)"
}

[ "$boot" = 1 ] || fail "pbx-a was reset"
# Copy the logs to the share continuously, because a reset would erase them.
journalctl --follow --lines=all > "$share/journal-followed.log" &
tail -F /var/log/pacemaker/pacemaker.log > "$share/pacemaker.log" 2> /dev/null &

LEASE_MS=5000 install_hosts ''
run pbx-a "replctl demote"
must ip address add 192.168.1.1/24 dev hosts
must ip route add default via 192.168.1.254
run pbx-b "ip address add 192.168.1.2/24 dev eth0"
run pbx-c "ip address add 192.168.1.3/24 dev eth0"
for n in "${hosts[@]}"; do
    run "$n" "mkdir -p /etc/corosync /var/lib/corosync /var/log/corosync /run/resource-agents && cp $share/authkey /etc/corosync/"
    # The guide says to raise the token on machines that can pause.
    run "$n" "sed 's/token: 1000/token: 10000/' $share/corosync.conf > /etc/corosync/corosync.conf"
    run "$n" "install -d -o hacluster -g haclient /var/log/pacemaker /var/lib/pacemaker/{,blackbox,cib,cores,pengine}"
    run "$n" "install -o hacluster -g haclient -m 0600 $share/cib.xml /var/lib/pacemaker/cib/"
    run "$n" "systemctl enable --now replicator-reset@pbx"
done
for n in "${hosts[@]}"; do run "$n" "rm -f /etc/systemd/system/{corosync,pacemaker}.service && systemctl daemon-reload && systemctl start corosync"; done
# Three starts at once overload the guest's one processor, and pacemakerd then restarts its slow children.
for n in "${hosts[@]}"; do
    run "$n" "systemctl start pacemaker"
    within 30 has_controller "$n"
done
within 60 is_mounted
say "Pacemaker has mounted the volume"
within 30 is_whole
start_client
before=$(actions)
say "Pacemaker runs PostgreSQL on pbx-a"

update_hosts 2
is_undisturbed
survives_crash
is_whole || fail "$(crm_mon -1)"
is_undisturbed
say "Pacemaker has seen no failure, and has started or stopped nothing"

# The service has to come back on pbx-a.
for n in pbx-b pbx-c; do must crm_resource --ban --promoted --resource ms_repl --node $n --quiet; done
survives_failure
stop_client
