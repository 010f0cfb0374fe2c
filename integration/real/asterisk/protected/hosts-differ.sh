# shellcheck shell=bash disable=SC2154,SC2034
# A difference between the hosts changes the verdict on both, warns, and blocks nothing.
run "$standby" "cp /etc/odbcinst.ini . && echo '; only a comment' >> /etc/odbcinst.ini"
wait_for 10 "all is compared" on "$active" "replctl status --all > verdict && grep -q '^pbx is ok' verdict && ! grep -E 'other-settings|not-compared' verdict"
run "$standby" "echo 'Port = 3307' >> /etc/odbcinst.ini"
for n in pbx-a pbx-b; do has_verdict $n "^pbx is degraded.*differ in /etc/odbcinst.ini"; done
run "$active" "replctl can-stop 2> warning && grep odbcinst.ini warning"

both "cp -p /etc/replicator/pbx.toml . && echo \$SRANDOM > /opt/own"
run "$active" "replctl files compare --yes /opt/own"
has_verdict "$active" "differ in /opt/own"
run "$active" "replctl files local --yes /etc/odbcinst.ini /opt/own"
has_verdict "$active" "^pbx is ok"
both "cp -p pbx.toml /etc/replicator/ && replctl adjust"

run "$standby" "systemctl stop repld@pbx && grep 'odbcinst.ini.*other-settings' <(replctl check)"
run "$standby" "cp odbcinst.ini /etc/ && systemctl start repld@pbx replicator-failover@pbx"
find_roles

# The standby misses a change of the secret.
run "$active" "replctl certs roll > /dev/null"
wait_for 30 "the secret is replaced" on "$active" "echo pbx | replctl certs roll --finish --force"
has_verdict "$standby" "^pbx is unknown here: this host is locked out.*replctl certs new"
has_verdict "$active" "$standby is refusing connections"
both "! replctl status --all | grep -E 'is down|start repld|promote --force|repl-witness add'"
on "$active" "replctl certs new" | awk '/asks for the secret/ { print $NF }' | run "$standby" "replctl certs join --force -"
find_roles
