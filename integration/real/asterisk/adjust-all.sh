#!/bin/bash
# replctl adjust --all with interruptions, hosts that are off, a third host, a witness that runs
# repld, and a released version. protected/one-config.sh and manual.sh have the everyday uses.
#
#   adjust-all.sh [--list | NAME...]   the situations in adjust-all/, or only the named ones
# shellcheck disable=SC2154,SC2034
. "$(dirname "$0")/../lib.sh"
. "$here/asterisk/protected-site.sh"

file=/etc/replicator/pbx.toml
# have_the_config HOST...
have_the_config() {
    local n
    for n in "$@"; do on "$active" "cat $file" | run "$n" "cmp - $file && ! ls /etc/replicator/*.pending" || exit; done
}
runs_service() { on "$1" "systemctl -q is-active asterisk && ip -o address | grep -F ' $address/' > /dev/null"; }
one_runs_service() { runs_service pbx-a || runs_service pbx-b; }
# Waits until the command's children and all rescues have ended, and the service and both supervisors run.
recovers() {
    local n
    for n in pbx-a pbx-b; do
        wait_for 30 "$n recovers" on $n "flock -n /etc/replicator/pbx.lock true &&
            ! ls /etc/systemd/system/replicator-rescue-*.service > /dev/null 2>&1 && systemctl -q is-active replicator-failover@pbx"
    done
    wait_for 30 "the service runs" one_runs_service
}
# start_until TEXT ARGUMENTS ACTION: starts replctl in its own process group, and acts when it prints that text
start_until() {
    run "$active" "rm -f said; setsid replctl $2 > said 2>&1 &
        until grep -qs '$1' said; do kill -0 \$! || grep -q '$1' said || { cat said; exit 1; }; sleep 0.01; done; $3; cat said"
}
# interrupt_at TEXT: kills only the command, and lets its children go on
interrupt_at() { start_until "$1" "adjust --all --yes" 'kill -KILL $! || exit'; recovers; }
# kill_at TEXT ARGUMENTS: kills the children too
kill_at() { start_until "$1" "$2" 'kill -KILL -- -$!'; recovers; }
add_directory() { run "$active" "mkdir $1 && echo hello > $1/one && sed -i '/^directories = \[/a \"$1\",' $file"; }
# add_pbx_c [LINE]: boots a new machine, and adds it to the active host's config
add_pbx_c() {
    add_machine pbx-c
    power_on pbx-c
    install_product pbx-c
    set_up_odbc pbx-c
    set_up_ssh pbx-a pbx-b pbx-c
    node_lines pbx-c 10.0.0.3:7789 "$@" | run "$active" "cat >> $file" || exit
}
run_situations "$@"
