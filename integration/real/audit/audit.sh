#!/bin/bash
# Plants setups in which a phone system would run on files that are not replicated, and follows the
# remedies. Asterisk, MariaDB and PostgreSQL are real; FreePBX's way to start Asterisk is imitated.
#
#   audit.sh [--list | NAME...]   the situations in audit/, or only the named ones
# shellcheck disable=SC2154
. "$(dirname "$0")/../lib.sh"
. "$here/audit/audit-site.sh"
. "$here/situations.sh"

spool=/var/spool/asterisk sounds=/usr/local/share/asterisk/sounds
# pm2_is_in_unit HOST
pm2_is_in_unit() { on "$1" "[ \$(ps -o unit= -p \$(pgrep -d, '^(PM2|node)') | grep -cx freepbx.service) = 2 ]"; }

set_up() {
    local n link
    set_up_site
    for n in pbx-a pbx-b; do
        put $n /usr/sbin "$here/audit/fwconsole"
        put $n /usr/lib/systemd/system -m644 "$here/audit/freepbx.service"
    done
    link="mkdir -p /data && mv $spool /data/spool && ln -s /data/spool $spool"
    run pbx-a "$link && systemctl enable --now mariadb postgresql"
    both "rmdir $sounds && systemctl enable freepbx && fwconsole restart"
    run pbx-a "replctl protect --yes --address $address/24"
    refused pbx-b "$spool" "replctl protect --yes"
    run pbx-b "$link && replctl protect --yes && ! pidof asterisk && ! pgrep '^(PM2|node)'"
    serves pbx-a
    run pbx-a "pidof postgres && pidof mariadbd && grep freepbx.service /proc/$(asterisk_pid pbx-a)/cgroup"
    pm2_is_in_unit pbx-a || die "pm2 runs outside freepbx.service"
    is_clean pbx-a
    is_clean pbx-b
    say "protect stops Asterisk and pm2 outside their unit, and refuses a missing link; a clean system has no finding"
}
settle() { find_roles; }

run_situations "$@"
