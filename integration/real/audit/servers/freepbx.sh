# shellcheck shell=bash disable=SC2154
# FreePBX's firewall starts through Debian's incron at each start, and outlives an update of
# auto-failover. The web certificate follows the service, and the licences stay.
spoils_site
licences=/var/lib/asterisk/licenses
firewall_pid() { on "$1" "pgrep -f ^voipfirewalld"; }
has_firewall() { run "$1" "[ ! -e /run/firewall-missed ] && pgrep -f ^voipfirewalld"; }
has_own_licences() { run "$1" "grep -x $1 $licences/g729.lic && grep -x $1 /etc/sangoma/license.txt"; }

offer_package incron pbx-a pbx-b
for n in pbx-a pbx-b; do
    put $n /usr/sbin "$here"/audit/{fwconsole,firewall-hook}
    put $n $units -m644 "$here/audit/freepbx.service"
done
both "dpkg -i incron/*.deb && mkdir -p /var/spool/asterisk/incron /var/www/html /etc/{sangoma,apache2/pki} $licences &&
    tee /etc/sangoma/license.txt /etc/apache2/pki/webserver.crt $licences/g729.lic < /etc/hostname &&
    echo '/var/spool/asterisk/incron IN_CLOSE_WRITE /usr/sbin/firewall-hook daemon' > /etc/incron.d/sysadmin &&
    systemctl restart incron"
run pbx-a "echo 10.0.0.2 > /etc/asterisk/firewall.enabled && echo 'file = /etc/sangoma/license.txt' > /etc/asterisk/module.conf &&
    systemctl disable --now asterisk && systemctl enable --now freepbx"
has_firewall pbx-a
plans "" "add trusted 10.0.0.1 192.0.2.11 192.0.2.12" "any licence in /etc/sangoma stays" "$licences has licences" '"/etc/apache2/pki"'

# The admin ignores the plan, so check must give the same advice.
protect_both ""
has_firewall pbx-a
both "replctl check > warned || :"
advised pbx-a warned "firewall moves"
for n in pbx-a pbx-b; do
    advised $n warned "has licences"
    has_no_warning $n
done

pid=$(firewall_pid pbx-a)
run pbx-a "replctl restart --only auto-failover && echo renewed > /etc/apache2/pki/webserver.crt"
serves pbx-a
wait_for 20 "the certificate reaches the volume" on pbx-a "grep -rq renewed /srv/pbx/.carried"
is_clean pbx-a
[ "$(firewall_pid pbx-a)" = "$pid" ] || die "the update has ended the firewall's daemon"
has_own_licences pbx-a

move_to pbx-b
has_firewall pbx-b
has_own_licences pbx-b
has_no_warning pbx-b
run pbx-b "grep renewed /etc/apache2/pki/webserver.crt"
wait_for 10 "the standby's daemon ends" on pbx-a "! pgrep -f ^voipfirewalld"
move_to pbx-a
has_firewall pbx-a

run pbx-b "replctl protect --revert --yes"
run pbx-a "replctl protect --revert --yes"
has_firewall pbx-a
