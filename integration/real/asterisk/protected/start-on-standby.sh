# shellcheck shell=bash disable=SC2154,SC2034
# Debian's units of Asterisk and MariaDB do not start on the standby, and the attempt ends no call.
start_held_call
mark=$(call_mark)
for unit in asterisk mariadb; do
    run "$standby" "! systemctl start $unit"
    wait_for 10 "the log of $unit says why" on "$standby" "journalctl -b -u $unit | grep 'may not start here' > /dev/null"
done
run "$standby" "! pidof asterisk mariadbd && ! mountpoint $mariadb_data"
settle_site
has_no_end "a start on the standby"
