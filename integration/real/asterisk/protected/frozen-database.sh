# shellcheck shell=bash disable=SC2154,SC2034
# A frozen MariaDB changes the verdict, and ends no call. The questions leave no line in its log.
start_held_call
mark=$(call_mark)
pid=$(on "$active" "systemctl show -P MainPID mariadb")
wait_for 30 "auto-failover has logged in" on "$active" "mariadb -Ne 'show processlist' | grep 'root.*Sleep' > /dev/null"
run "$active" "kill -STOP $pid"
wait_for 60 "the verdict names the database" on "$standby" \
    "(replctl status --all || :) | tr -s ' \n' ' ' | grep 'pbx is degraded.*systemctl restart mariadb' > /dev/null"
run "$active" "kill -CONT $pid"
settle_site
has_no_end "a frozen database"
run "$active" "! journalctl -b _PID=$pid | grep -E 'Access denied|unauthenticated'"
