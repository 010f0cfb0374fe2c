# shellcheck shell=bash disable=SC2154,SC2034
# Carrying gives the service's account nothing, survives a rewind, and never blocks a start.
spoils_site
is_on_volume() { wait_for 30 "the volume has '$1'" on "$active" "grep -rqx -- '$1' /srv/pbx/.carried"; }

run "$active" "install -d -m 700 /opt/private && echo secret > /opt/private/key && chown asterisk /srv/pbx"
as "$active" asterisk "echo 'key = /opt/private/key /etc/shadow /root/.ssh/authorized_keys' > /etc/asterisk/wish.conf"
run "$active" "replctl files > list && replctl files carry --yes && ! grep -E '/opt/private|^(carried|compared).*(shadow|\.ssh)' list /etc/replicator/pbx.toml"
for path in /etc/shadow /root/.ssh /etc/replicator/pbx.toml /etc; do fails "$active" "accounts or keys" "replctl files carry --yes $path"; done
fails "$active" "own name, network or state" "replctl files carry --yes /etc/hostname"
fails "$standby" "run this there" "replctl files carry --yes /opt/private/key"

run "$active" "replctl files carry --yes /opt/private/key | tr '\n' ' ' | grep 'can act as root'"
is_on_volume secret
as "$active" asterisk "! ls /srv/pbx/.carried && ! mv /srv/pbx/.carried /srv/pbx/gone"

run "$active" "replctl mark before && echo later > /opt/private/key"
is_on_volume later
run "$active" "replctl rewind --to before --yes"
find_roles
run "$active" "grep -x secret /opt/private/key && grep -rx later /var/lib/replicator/*/replaced && echo '; newest' >> /etc/odbc.ini"

# A directory stays bound after it has left the config.
run "$active" "mkdir -p /srv/pbx/opt/private && mount --bind /srv/pbx/opt/private /opt/private && touch /etc/odbc.ini"
has_verdict "$active" "key. cannot be carried: .*still binds it"
run "$active" "umount /opt/private && touch /etc/odbc.ini"
find_roles

# A mount point cannot be replaced.
run "$standby" "mount --bind /etc/odbc.ini /etc/odbc.ini && replctl move $standby"
find_active
has_verdict "$active" "^pbx is degraded.*odbc.ini. cannot be replaced"
as "$active" asterisk "! cat /opt/private/key"
run "$active" "grep -x secret /opt/private/key && umount /etc/odbc.ini"
find_roles

run "$active" "echo '# nightly' | install -D -m 600 /dev/stdin /var/spool/cron/crontabs/asterisk"
run "$standby" "replctl protect --revert --yes"
run "$active" "replctl protect --revert --yes && grep newest /etc/odbc.ini && grep nightly /var/spool/cron/crontabs/asterisk"
