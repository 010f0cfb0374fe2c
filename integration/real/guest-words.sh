# shellcheck shell=bash disable=SC2154
# Helpers for scripts inside a guest: progress messages, waits and power-off. Source this file in
# the guest, with $share set to the directory shared with the host. A guest can redefine keep() to
# save its logs before the power-off.

# The files of words.sh are in $T, and its checks end with `die`.
T=/run
# shellcheck source=words.sh
. "$share/words.sh"
# shellcheck source=config.sh
. "$share/config.sh"
die() { fail "$@"; }

keep() { :; }
off() {
    keep
    echo 1 > /proc/sys/kernel/sysrq
    # Bypass systemd, because stopping the units may hang.
    echo o > /proc/sysrq-trigger
    sleep 60
}
say() { echo "$*" >> "$share/progress"; }
fail() {
    # Keep the first reason, because later failures follow from it.
    [ -e "$share/failed" ] || echo "$*" > "$share/failed"
    off
}
run() { on "$@" || fail "on $1: $2: exit $?"; }
wait_for() { within "$1" "${@:3}"; }
must() { "$@" || fail "$*: exit $?"; }
# within SECONDS COMMAND...: repeats the command until it succeeds. As with wait_for in lib.sh, the
# real limit is five times SECONDS, because guests are very slow on a busy machine.
within() {
    local end=$((SECONDS + $1 * 5))
    shift
    until "$@"; do
        [ "$SECONDS" -lt "$end" ] || fail "not in time: $*; the last message: $(tail -n 1 "$share/commands.log" 2> /dev/null)"
        sleep 0.1
    done
}
