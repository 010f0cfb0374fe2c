# shellcheck shell=bash disable=SC2154,SC2034
# Neither a package nor fwconsole starts Asterisk on the standby.
run "$standby" "systemctl start asterisk && ! systemctl is-active asterisk && ! fwconsole start"
wait_for 10 "the standby has no Asterisk" on "$standby" "! pidof -q asterisk"
