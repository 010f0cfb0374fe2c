#!/bin/bash
# The guest of upgrade.sh.
. "$(dirname "$0")/guest-systemd.sh"

hosts=(pbx-a pbx-b pbx-c)
start_hosts
for n in "${hosts[@]}"; do
    page $n 1
    run $n "sed -f $share/resize -e 's/\"data\"/\"db\"/' $share/block-2 > /etc/replicator/pbx.toml"
    # released.sh tests the upgrade with encryption.
    run $n "printf '\n[tls]\ninsecure = true\n' >> /etc/replicator/pbx.toml"
    page $n 3
done
for n in "${hosts[@]}"; do within 30 is $n 's["node"]' $n; done
page pbx-a 4 1
primary=pbx-a

# Link the sockets of all hosts into one directory for the clients.
clients=/run/clients
for n in "${hosts[@]}"; do
    mkdir -p "$clients/$n"
    ln -s "/proc/${holder[$n]:-1}/root/run/replicator/pbx" "$clients/$n/run"
done
: > $clients/written
# At normal priority the clients would take most of the one processor from apt and systemd.
nice /usr/bin/python3 $share/released.py $clients >> $share/clients.log 2>&1 &
client=$!
written() { stat -c %s $clients/written; }
more_than() {
    kill -0 $client 2> /dev/null || fail "a client has failed: $(tail -n 1 $share/clients.log)"
    [ "$(written)" -gt "$1" ]
}
goes_on() { within 60 more_than $(($(written) + 200)); }
goes_on
say "three hosts with the released version, from the source; clients write"

pid_of() { run "$1" "systemctl show -P MainPID repld@pbx"; }
up_to_date() { is $primary "[p['disk_state'] == 'UpToDate' and p['connection'] == 'Connected' for p in s['peers'] if p['name'] == '$1']" "[True]"; }
for n in pbx-c pbx-b pbx-a; do
    before=$(pid_of $n)
    run $n "apt install ./replicator_*.deb"
    page $n packages-1
    goes_on
    [ "$(pid_of $n)" = "$before" ] || fail "the package has restarted repld on $n"
    if [ $n = $primary ]; then
        # The clients must keep running, so the demotion needs --force.
        run $primary "replctl demote --force"
        primary=pbx-b
        page $primary move-1 2
        goes_on
    fi
    page $n restart
    within 60 up_to_date $n
    [ "$(run $n "systemctl show -P FragmentPath repld@pbx; systemctl is-enabled repld@pbx; readlink /proc/$(pid_of $n)/exe" | paste -sd' ')" = \
        "/lib/systemd/system/repld@.service enabled /usr/sbin/repld" ] || fail "$n does not run what the package has"
    goes_on
    say "$n has the package, $(written) blocks are written"
done
run $primary "replctl upgrade"
goes_on
touch $clients/written.stop
wait $client || fail "a client has failed: $(tail -n 1 $share/clients.log)"
say "the resource is upgraded, and nothing is lost of $(written) blocks"
touch $share/passed
off
