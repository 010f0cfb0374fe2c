# shellcheck shell=bash disable=SC2154,SC2034
# check names outside units, another host's mail, and a domain that is a host's address.
check_is_quiet
run "$active" "systemd-run -u billing --uid postgres sh -c 'sleep infinity | psql fusionpbx' &&
    systemd-run -u wallboard sh -c 'grep -c . /etc/fusionpbx/config.conf; sleep infinity'"
is_connected() { [ "$(sql "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'psql'")" -gt 1 ]; }
wait_for 5 "the unit has its connection" is_connected
sql "INSERT INTO v_email_queue (email_queue_uuid, hostname, email_status) VALUES (gen_random_uuid(), '$standby', 'waiting');
    UPDATE v_domains SET domain_name = '192.0.2.11'"
check_names_all "a standby lacks, is used outside the service, by billing.service\." "config.conf., which [^.]* by wallboard.service\." \
    "mails that only the host .$standby" "rename the domain to $address"
press "register udp" 1010
await_phones refused-403 1010

sql "DELETE FROM v_email_queue; UPDATE v_domains SET domain_name = '$address'"
run "$active" "systemctl stop billing wallboard"
check_is_quiet
