# shellcheck shell=bash disable=SC2154,SC2016
# An unprotected host that mounts the disk keeps the protected service from starting, and says so.
spoils_site
for n in "${names[@]}"; do
    run "$n" "printf '[Unit]\nRequiresMountsFor=/srv/pbx\n[Service]\nExecStart=/bin/sleep infinity\n' > /etc/systemd/system/records.service && systemctl daemon-reload"
done
run pbx-a "systemctl start records && replctl protect --yes --address none --unit records"
run pbx-c "replctl protect --yes"
refused pbx-b "pbx-a has the disk for the protected service" "mount /srv/pbx"

run pbx-a "replctl service stop"
for n in pbx-c pbx-a; do run $n "systemctl stop replicator-failover@pbx && replctl demote"; done
run pbx-b "mount /srv/pbx"
for n in pbx-a pbx-c; do run $n "systemctl start replicator-failover@pbx"; done
wait_for 20 "the host in the way is degraded" status_has pbx-b --verbose "the protected service cannot start"
status_has pbx-a --all "^pbx is down" || die "the verdict hides the outage"
refused pbx-a "run replctl status --all" "replctl service start"
run pbx-b "replctl can-stop 2>&1 | grep 'the disk is then free for the protected service'"

run pbx-b "umount /srv/pbx && replctl demote && replctl protect --yes"
run pbx-a "replctl service start"
wait_for 40 "the cluster is whole again" is_ok
