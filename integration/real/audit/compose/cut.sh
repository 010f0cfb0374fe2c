# shellcheck shell=bash disable=SC2154,SC2034
# Containers that Compose has replaced are silenced without a lease, and continue afterwards.
port_answers() { outside curl -q -sf --noproxy '*' -m 2 -o /dev/null "http://192.0.2.1${number_of[$active]}:$1/cgi-bin/note"; }
run "$active" "$compose up -d --force-recreate"
serves "$active"
pid=$(pid_of front)
for port in 7000 7001; do wait_for 20 "port $port answers at the host's own address" port_answers $port; done
cut_cable pbx-w internet
cut_paths "$active"
wait_for 30 "the address goes" on "$active" "! ip address | grep -F $address/ > /dev/null"
! port_answers 7000 && ! port_answers 7001 || die "a container answers without a lease"
mend_paths "$active"
mend_cable pbx-w internet
serves "$active"
[ "$(pid_of front)" = "$pid" ] || die "the server was restarted"
