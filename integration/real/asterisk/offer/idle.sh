# shellcheck shell=bash disable=SC2154,SC2034
# The looks, the knocks and the handshakes leave no log line. The time covers the knocks that follow
# 90 s after a start.
used_ns() { on "$active" "cat \$(dirname \$(grep -lx offer /proc/\$(systemctl show -P MainPID replicator-failover@pbx)/task/*/comm))/schedstat" | cut -d ' ' -f 1; }
await_trunk
since=$EPOCHSECONDS lines=$(on "$active" "wc -l < /var/log/asterisk/messages")
# A new auto-failover repeats every test.
at_active "systemctl reload replicator-failover@pbx"
sleep 60
quiet_since=$EPOCHSECONDS before=$(used_ns)
sleep 90
say "looking takes $((($(used_ns) - before) / 90000)) µs of each second"
logged=$(
    on "$active" "tail -n +$((lines + 1)) /var/log/asterisk/messages"
    journal "$active" -u asterisk --since "@$((since + 1))"
    for n in pbx-a pbx-b; do journal $n -u 'repl*' -u mariadb --since "@$quiet_since"; done
)
[ -z "$logged" ] || die "an idle system has logged: $logged"
