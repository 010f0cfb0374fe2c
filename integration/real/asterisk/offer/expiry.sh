# shellcheck shell=bash disable=SC2154,SC2034
# A certificate for six days warns on its last day, until the server presents a new one.
issue 130 "$active"
at_active "systemctl restart asterisk"
has_verdict "$standby" "^pbx is degraded.*TLS port $address:5061 .CN=pbx.example. expires on .*served-certificate"
issue 100 pbx-a pbx-b
at_active "systemctl restart asterisk"
wait_for 30 "the cluster is ok" site_is_ok
await_trunk
