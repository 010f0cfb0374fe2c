# shellcheck shell=bash disable=SC2154,SC2034
# The wrong order: the verdict promises no failover, and its advice leads out of one.
spoils_site
run pbx-b "$install_new"
has_verdict pbx-a "^pbx is degraded: pbx-a serves; no other node can take over.*upgrade MariaDB on pbx-a"
fails pbx-a "another release" "replctl can-stop"
fails pbx-a "nothing was stopped.*for good" "replctl drill --yes"
fails pbx-a "for good.*upgrade MariaDB on pbx-a too" "replctl move pbx-b"

# The installed programs are equal, but the old server still runs.
run pbx-a "cp /usr/sbin/mariadbd . && printf '#!/bin/sh\necho mariadbd Ver $new_release.0\n' | install /dev/stdin /usr/sbin/mariadbd"
has_verdict pbx-a "no other node can take over.*version 10.5.*restart MariaDB on pbx-a"
run pbx-a "install mariadbd /usr/sbin/"

takes_calls last
power_off pbx-a
wait_for 30 "MariaDB refuses the files" on pbx-b "journalctl -u mariadb | grep 'Upgrade after a crash' > /dev/null"
power_on pbx-a
has_verdict pbx-b "replctl move pbx-a"
run pbx-b "replctl status --all > verdict && ! grep -e apt-get -e rsync verdict"
wait_for 30 "the service moves back" on pbx-a "replctl move pbx-a" >> "$T/commands.log" 2>&1
wait_for 30 "the last record is there" has_records last 1
follow_guide '1,$'
survives_a_power_cut
