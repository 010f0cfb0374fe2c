# shellcheck shell=bash disable=SC2154,SC2034
# The site of year.sh: a protected Asterisk with TLS, certbot, cron, logrotate, exim and alerts. The
# switch runs the office's other servers: an ACME authority, a package mirror and a mail server.
. "$here/asterisk/protected-site.sh"

debian_name=office
debian_packages+=(cron logrotate exim4-daemon-light certbot pebble)
lineage=/etc/letsencrypt/live/pbx.example

# open_office LABEL
open_office() {
    local n
    need nft openssl dpkg-deb dpkg-scanpackages
    need_site
    keep_in_memory
    make_site "$1" pbx-a pbx-b pbx-w
    start_servers
    without_phone_system pbx-w
    power_on pbx-a pbx-b pbx-w
    set_up_ssh pbx-a pbx-b
    for n in pbx-a pbx-b; do set_up_host $n; done
    active=pbx-a
    set_up_asterisk pbx-a
    set_up_tls
    protect_site
    for n in pbx-a pbx-b; do set_up_alerts $n; done
    find_roles
    say "the office is protected"
}

# write HOST PATH [MODE]: saves stdin in place, as most editors do
write() { run "$1" "mkdir -p '${2%/*}' && cat > '$2' && chmod ${3:-644} '$2'"; }
asterisk_do() { at_active "asterisk -rx '$1'"; }
# start_server NAME COMMAND...
start_server() { (cd "$T" && outside "${@:2}" > "$T/$1.log" 2>&1 &) }

start_servers() {
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=acme -keyout "$T/acme.key" -out "$T/acme.pem" 2> /dev/null
    echo '{"pebble": {"listenAddress": "192.0.2.1:14000", "certificate": "acme.pem", "privateKey": "acme.key"}}' > "$T/pebble.json"
    start_server acme env PEBBLE_VA_{ALWAYS_VALID,NOSLEEP}=1 PEBBLE_WFE_NONCEREJECT=0 "$debian/usr/bin/pebble" -config pebble.json
    mkdir "$T/mirror"
    start_server mirror /usr/bin/python3 -m http.server -b 192.0.2.1 -d mirror 80
    start_server mail "$here/asterisk/year/greylist.py" 192.0.2.1
}

# set_up_host HOST: the settings that each server of the office gets at its installation
set_up_host() {
    set_up_odbc "$1"
    write "$1" /etc/apt/sources.list <<< "deb [trusted=yes] http://192.0.2.1/ ./"
    write "$1" /etc/cron.d/minute <<< "* * * * * root logger -t minute passed"
    run "$1" "bash -e" << 'END'
printf '\nserver = https://192.0.2.1:14000/dir\nno-verify-ssl = true\n' >> /etc/letsencrypt/cli.ini
sed -i "/^dc_eximconfig_configtype/s/=.*/=satellite/; /^dc_smarthost/s/=.*/=192.0.2.1/" /etc/exim4/update-exim4.conf.conf
update-exim4.conf
END
}

set_up_alerts() {
    write "$1" /usr/local/sbin/notify 755 << 'END'
#!/bin/sh
logger -t alert "$REPLICATOR_EVENT $REPLICATOR_HEALTH [$REPLICATOR_FINDINGS] $1"
END
    run "$1" "printf '\n[notify]\ncommand = \"/usr/local/sbin/notify\"\n' >> /etc/replicator/pbx.toml && replctl adjust"
}

# Only the first host gets a certificate.
set_up_tls() {
    issue_certificate pbx.example
    at_active "sed -i '/^transport = udp/d' /etc/asterisk/pjsip.conf && cat >> /etc/asterisk/pjsip.conf" << 'END'

[tls]
type = transport
protocol = tls
bind = 0.0.0.0:5061
method = tlsv1_2
cert_file =
priv_key_file =
END
    use_certificate $lineage/{fullchain,privkey}.pem
}

# issue_certificate DOMAIN [OPTION...]: certbot keeps the group and mode of the key at each renewal
issue_certificate() {
    at_active "certbot certonly -nq --agree-tos --register-unsafely-without-email --standalone --key-type rsa -d $* &&
        cd /etc/letsencrypt && chgrp -R asterisk live archive && chmod -R g+rX live archive"
}
renew_certificates() { at_active "certbot renew -nq --force-renewal --no-random-sleep-on-renew"; }

# sign_by_hand DIRECTORY DAYS: without extensions, OpenSSL 3.0 makes a certificate of version 1
sign_by_hand() {
    at_active "mkdir -p $1 && cd $1 && openssl req -new -newkey rsa:2048 -nodes -subj /CN=pbx.example -keyout pbx.key -out /tmp/request 2> /dev/null &&
        openssl x509 -req -in /tmp/request -key pbx.key -days $2 -out pbx.crt && chown asterisk pbx.key"
}
# carry_from_both DIRECTORY: gives the standby a copy, as an earlier move would have
carry_from_both() {
    on "$active" "tar -cP $1" | run "$standby" "tar -xP" || exit
    at_active "replctl files carry --yes $1"
}

# use_certificate CERTIFICATE KEY
use_certificate() {
    at_active "sed -i '/^cert_file/s,=.*,= $1,; /^priv_key_file/s,=.*,= $2,' /etc/asterisk/pjsip.conf"
    restart_asterisk
    certificate=$1
    note_certificate
}
# Remembers the newest certificate, which a host must present after each start of Asterisk.
note_certificate() { on "$active" "openssl x509 -in $certificate" > "$T/newest.pem" || die "cannot read $certificate"; }

restart_asterisk() { at_active "systemctl restart asterisk"; wait_for_asterisk; }
wait_for_asterisk() { wait_for 30 "Asterisk has started" on "$active" "asterisk -rx 'core waitfullybooted' &> /dev/null"; }

# publish PACKAGE: adds Debian's package to the office's mirror
publish() {
    offer_package "$1"
    cp "$debian.packages/$1"/archives/*.deb "$T/mirror/"
    update_indexes
}
# publish_update LIBRARY: adds a later version of that package, whose library has other contents
publish_update() {
    local tree=$T/update-$day
    offer_package "$1"
    dpkg-deb -R "$debian.packages/$1/archives/$1"_*.deb "$tree" || die "cannot unpack $1"
    sed -i "/^Version:/s/\$/+u$day/" "$tree/DEBIAN/control"
    find "$tree" -type f -name '*.so*' -exec truncate -s "+$day" {} +
    (cd "$tree" && find usr -type f -exec md5sum {} + > DEBIAN/md5sums)
    dpkg-deb -b "$tree" "$T/mirror" > /dev/null || die "cannot pack $1"
    update_indexes
}
update_indexes() {
    (cd "$T/mirror" && dpkg-scanpackages -m . > Packages 2> /dev/null) || die "cannot index the mirror"
    both "apt-get -qq update"
}
# apt_install HOST ARGUMENT...
apt_install() { run "$1" "DEBIAN_FRONTEND=noninteractive apt-get install -qqy --no-install-recommends ${*:2}"; }

# extension NAME RESULT [APPLICATION]: adds or replaces a number. It runs the application, and writes
# RESULT to the call's record.
extension() {
    at_active "sed -i '/^exten => $1,/d' /etc/asterisk/extensions.conf && cat >> /etc/asterisk/extensions.conf" << END
exten => $1,1,${3:-NoOp()}
exten => $1,2,Set(CDR(userfield)=\${CALLERID(name)}:$2)
exten => $1,3,Answer()
exten => $1,4,Echo()
END
    asterisk_do "dialplan reload"
}

# gives NAME RESULT: calls that number, and checks its record
gives() {
    local label=call$SRANDOM found
    dial "$1" 700 "$label"
    wait_for 4 "the call to $1 has its record" has_records "$label:%" 1
    found=$(on "$active" "mariadb -Ne \"select userfield from asteriskcdrdb.cdr where userfield like '$label:%'\"")
    [ "$found" = "$label:$2" ] || die "the call to $1 gives '${found#*:}' instead of '$2'"
}

takes_tls_call() {
    local label=tls$SRANDOM
    outside "$here/asterisk/tls_call.py" $address "$T/newest.pem" "$label" || return
    wait_for 4 "the call over TLS has its record" has_records "$label" 1
}

count_voicemails() { on "$active" "find /var/spool/asterisk/voicemail -name 'msg*.wav' -size +8k | wc -l"; }
has_voicemails() { [ "$(count_voicemails)" -ge "$1" ]; }
takes_voicemail() {
    local before
    before=$(count_voicemails)
    leave_voicemail "day$day"
    wait_for 4 "the voicemail is stored" has_voicemails $((before + 1))
}

can_renew() {
    local before
    before=$(on "$active" "cat $lineage/cert.pem") && renew_certificates || return
    [ "$(on "$active" "cat $lineage/cert.pem")" != "$before" ] || die "certbot renews nothing"
}

# logged HOST TAG TIME: prints the messages of logger(1) since that Unix time
logged() { journal "$1" -t "$2" --since "@$3" -o cat; }
# has_logged HOST TAG TIME TEXT
has_logged() { logged "$1" "$2" "$3" | grep -qxF "$4"; }
