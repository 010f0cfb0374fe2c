# shellcheck shell=bash disable=SC2154
# A config file that Asterisk could not read after a failover is a fault, and the printed step ends it.
at_end "on $active 'rm -f /etc/asterisk/closed.conf'"
run "$active" "install -m 600 /dev/null /etc/asterisk/closed.conf"
shows "$active" "replctl check" "Asterisk may not read .*closed.conf" || die "check does not name the file"
run "$active" "$(grep -om 1 'chown -h [0-9]* [^ ]*' "$T/said.log")"
! shows "$active" "replctl check" "closed.conf" || die "the step has not helped"
