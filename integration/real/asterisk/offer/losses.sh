# shellcheck shell=bash disable=SC2154,SC2034
# The drill and the verdict name each item that a standby lacks, until it works or is accepted.
spoils_site
block_packets "$standby" input "udp dport 16000-20000"
block_packets "$standby" output "udp dport 5090"
issue 110 "$standby"
run "$standby" "rm /run/tcp.conf && mv /usr/lib/asterisk/modules/app_echo.so ."
names=("phones lack TCP port $address:5060" "reaches [^;]*audio port $address:20000"
    "lack the certificate on TLS port $address:5061" 'lack the trunk "carrier" and the registration of the trunk "account"' 'lacks the module "app_echo.so"')
drill_says 1 "${names[@]}" "the drill failed on $standby:"
has_verdict "$active" 'last drill: FAILED'
has_verdict "$active" "^pbx is degraded.*last ran on $standby, it lacked"

# These would have cut the drill short. The service stays on a host that the operator has chosen.
block_packets "$standby" input "udp dport 5060"
block_packets "$standby" input "tcp dport 5061"
names+=("reaches UDP port $address:5060, TCP port $address:5061 and audio")
run "$standby" "replctl move $standby"
find_active
moved=$SECONDS server=$(asterisk_pid "$active")
for name in "${names[@]}"; do has_verdict "$standby" "^pbx is degraded.*$name"; done
say "the verdict has all losses after $((SECONDS - moved)) s"
at_active "replctl status --all; replctl can-stop && systemctl reload replicator-failover@pbx"
unblock "$active"
at_active "mv app_echo.so /usr/lib/asterisk/modules && asterisk -rx 'module load app_echo.so'"
wait_for 20 "only two losses remain" on "$active" "[ \$(replctl status --all | grep -cF '[not-offered]') = 2 ]"
run "$standby" "replctl service accept | tee accepted && grep -c Accepted accepted | grep -x 2"
find_roles
[ "$(asterisk_pid "$active")" = "$server" ] || die "a loss has restarted Asterisk"
