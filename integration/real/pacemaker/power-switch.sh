# shellcheck shell=bash disable=SC2154
# A power switch for the hosts of managed-site.sh, and its fence agent, which stands in for
# fence_ipmilan. The two talk through files in the hosts' shared directory.

start_switch() {
    local n
    switch=$T/storage/switch
    mkdir "$switch"
    : > "$switch/log"
    set_switch works
    for n in "${hosts[@]}"; do
        put "$n" /usr/sbin "$here/pacemaker/fence_plug"
        run "$n" "mv /usr/sbin/fence_plug /usr/sbin/fence_ipmilan"
    done
    (trap - EXIT; while :; do for n in "${hosts[@]}"; do serve_requests "$n"; done; sleep 0.2; done) >> "$T/switch.log" 2>&1 &
    at_end "kill $!"
}

# set_switch works|fails|late|button: a late switch resets its host at once, and answers after the next
# change. A button shuts the host down, and answers once it is off.
set_switch() { echo "$1" > "$switch/mode"; }
# fences [HOST]: prints the number of hosts that the switch has reset
fences() { grep -c "^${1:-}" "$switch/log" || :; }
has_failed() { compgen -G "$switch/failed-$1*" > /dev/null; }
has_fenced() { [ "$(fences "$1")" -gt "$2" ]; }

# with_power COMMAND...: the switch and the test take turns. A host must not inherit the lock.
with_power() { (flock 8 && "$@" 8>&-) 8> "$T/power.lock"; }
# A dead host stays off after a reset, as one with a broken mainboard does.
kill_host() { touch "$switch/dead-$1" && with_power power_off "$1"; }
repair_host() { rm -f "$switch/dead-$1" && with_power boot_if_off "$1"; }
boot_if_off() {
    ! has_power "$1" || ! is_empty "$1" || power_off "$1"
    has_power "$1" || [ -e "$switch/dead-$1" ] || power_on "$1"
}

serve_requests() {
    local request
    for request in "$switch/ask-$1".*; do
        [ -e "$request" ] || continue
        if [ "$(< "$switch/mode")" = fails ]; then
            mv "$request" "${request/ask-/failed-}"
            continue
        fi
        if [ "$(< "$switch/mode")" = button ] && has_power "$1" && ! is_empty "$1"; then
            [ -e "$switch/pressed-$1" ] || { touch "$switch/pressed-$1" && on "$1" "systemctl poweroff --no-block"; }
            continue
        fi
        rm -f "$switch/pressed-$1"
        with_power power_off "$1"
        echo "$1 $(date +%T)" >> "$switch/log"
        mv "$request" "${request/ask-/done-}"
        # The firmware needs a while, so Pacemaker learns the result before the host is back.
        (sleep 5 && with_power boot_if_off "$1") &
    done
}
