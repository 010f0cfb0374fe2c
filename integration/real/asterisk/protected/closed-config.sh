# shellcheck shell=bash disable=SC2154
# A config file that Asterisk could not read after a failover is a fault, and the printed step ends it.
# So is a standby's /tmp that MariaDB could not use.
at_end "on $active 'rm -f /etc/asterisk/closed.conf'"
run "$active" "install -m 600 /dev/null /etc/asterisk/closed.conf"
shows "$active" "replctl check" "Asterisk may not read .*closed.conf" || die "check does not name the file"
run "$active" "$(grep -om 1 'chown -h [0-9]* [^ ]*' "$T/said.log")"
! shows "$active" "replctl check" "closed.conf" || die "the step has not helped"

at_end "on $standby 'chmod 1777 /tmp'"
run "$standby" "chmod 755 /tmp"
shows "$standby" "replctl check" "only root can write to /tmp" "chmod 1777 /tmp" || die "check does not name /tmp"
run "$standby" "chmod 1777 /tmp"
