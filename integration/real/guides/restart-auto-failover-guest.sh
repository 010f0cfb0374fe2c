# shellcheck shell=bash disable=SC2154
# The part of restart-guest.sh for auto-failover.

failover=replicator-failover@pbx
postgres="setpriv --reuid postgres --regid postgres --init-groups $pgbin/postgres -D /srv/pbx/postgresql -k /run/postgresql"
is_healthy() { [[ $(replctl status --all) = "pbx is ok"* ]]; }

install_hosts '[failover]\nunit = "pbx.target"\n'
for n in "${hosts[@]}"; do
    # PostgreSQL takes the place of Asterisk in the guide's target.
    run "$n" "printf '[Service]\nExecStart=/usr/bin/$postgres\nKillMode=mixed\nKillSignal=SIGINT\n' > /etc/systemd/system/asterisk.service"
    run "$n" "cp -r $share/units/. /etc/systemd/system/ && systemctl daemon-reload && systemctl enable --now $failover"
done
start_client
within 30 is_healthy
say "PostgreSQL runs in the guide's target"
update_hosts 3
run pbx-a "systemctl reload $failover"
survives_crash

# From here on the service has to come back on pbx-a.
for n in pbx-b pbx-c; do run $n "systemctl stop $failover"; done
survives_failure
stop_client

cat > /usr/local/sbin/pbx << END
#!/bin/bash
replctl detach --force /dev/nbd0
replctl attach data /dev/nbd0 && mount /dev/nbd0 /srv/pbx || exit
$postgres &
trap 'kill -QUIT \$!' TERM
wait
wait
umount /srv/pbx && replctl detach /dev/nbd0
END
must chmod 755 /usr/local/sbin/pbx
# The command gets time to unmount. Nothing detaches the device when repld exits.
must sed -i 's|^unit = .*|command = "/usr/local/sbin/pbx"\nstart_delay_ms = 10000|' /etc/replicator/pbx.toml
replctl restart 2> /run/refusal && fail "auto-failover has taken over another service"
grep -q 'nothing was restarted.*has changed from unit pbx.target' /run/refusal || fail "$(cat /run/refusal)"
run pbx-a "systemctl stop $failover && rm -r /etc/systemd/system/repld@pbx.service.d && systemctl daemon-reload"
run pbx-a "replctl restart && systemctl start $failover"
start_client
from=$(committed)
for _ in 1 2 3; do
    run pbx-a "replctl restart"
    goes_on
done
no_errors
say "PostgreSQL runs under a command, through three restarts: the longest commit took $(longest "$from") s"
run pbx-a "systemctl kill -s KILL repld@pbx"
stops_and_returns "repld is killed"
stop_client
