#!/bin/bash
# Checks that a start of Asterisk is compared with the ports, certificates, trunks and modules before it.
#
#   offer.sh [--list | NAME...]   the situations in offer/, or only the named ones
#   MOVES=N                       the moves of "late-trunk"; the default is 4
# shellcheck disable=SC2154
. "$(dirname "$0")/../lib.sh"
. "$here/asterisk/protected-site.sh"
. "$here/asterisk/carrier.sh"

# issue HOURS HOST...: installs a certificate for six days, which has begun that long ago
issue() {
    local n format=+%y%m%d%H%M%SZ
    (
        cd "$T" && : > index && printf '[own]\ndatabase = index\nserial = serial\n[any]\nCN = supplied\n' > ca.cnf &&
            openssl req -newkey rsa:2048 -nodes -subj /CN=pbx.example -keyout key.pem -out request.pem &&
            openssl ca -batch -notext -config ca.cnf -name own -policy any -md sha256 -create_serial -outdir . -selfsign -keyfile key.pem \
                -startdate "$(date -ud "-$1 hours" $format)" -enddate "$(date -ud "$((144 - $1)) hours" $format)" -in request.pem -out cert.pem
    ) > "$T/openssl.log" 2>&1 || die "no certificate: $(< "$T/openssl.log")"
    for n in "${@:2}"; do put "$n" /run "$T"/{key,cert}.pem; done
}

# The files in /run are not compared, so only a start shows a difference in them.
set_up() {
    need nft openssl
    start_protected_site
    find_roles
    start_carrier
    issue 24 pbx-a pbx-b
    both "printf '[tcp]\ntype = transport\nprotocol = tcp\nbind = 0.0.0.0\n' > /run/tcp.conf"
    printf '%s\n' '[general]' {enabled,tlsenable}=yes {,tls}bindaddr=0.0.0.0 tlscertfile=/run/cert.pem tlsprivatekey=/run/key.pem |
        at_active "cat > /etc/asterisk/http.conf" || exit
    at_active "cat >> /etc/asterisk/pjsip.conf && systemctl restart asterisk" << 'END'

#tryinclude /run/tcp.conf

[tls]
type = transport
protocol = tls
bind = 0.0.0.0:5061
method = tlsv1_2
cert_file = /run/cert.pem
priv_key_file = /run/key.pem
; Without a list, PJSIP logs a false error at the first handshake after each start.
ca_list_file = /run/cert.pem

[carrier]
type = endpoint
aors = carrier

[carrier]
type = aor
contact = sip:192.0.2.1:5090
qualify_frequency = 2
qualify_timeout = 1.5

[account]
type = registration
server_uri = sip:192.0.2.1:5090
client_uri = sip:office@192.0.2.1
retry_interval = 2
max_retries = 9999
END
    await_trunk
}

# has_recorded TEXT: whether the standby's copy of the record has the text
has_recorded() { on "$standby" "grep -qsF '$1' /var/lib/replicator/pbx/offer.json"; }
await_trunk() {
    wait_for 20 "the trunk has worked on $active" has_recorded "\"carrier\"},{\"host\":\"$active\""
    wait_for 20 "the registration has worked on $active" has_recorded "\"account\"},{\"host\":\"$active\""
}
run_situations "$@"
