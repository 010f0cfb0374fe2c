# shellcheck shell=bash disable=SC2154,SC2034
# A pm2 that a shell has started is moved into the unit.
run "$active" "kill \$(pgrep '^(PM2|node)')"
wait_for 10 "pm2 ends" on "$active" "! pgrep '^(PM2|node)' > /dev/null"
run "$active" "fwconsole pm2"
wait_for 10 "pm2 and its child are in freepbx.service" pm2_is_in_unit "$active"
is_clean "$active"
