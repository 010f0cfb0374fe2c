# shellcheck shell=bash disable=SC2154,SC2034
# The site for situations with Asterisk and MariaDB: two hosts and a witness, as "replctl protect"
# leaves them. A situation begins without a call. Source this file after lib.sh.
. "$here/asterisk/site.sh"
. "$here/asterisk/events.sh"
. "$here/saved-site.sh"
. "$here/situations.sh"

build_protected_site() { boot_site; set_up_ssh pbx-a pbx-b; find_roles; }
start_protected_site() {
    need_site
    make_site "$site_label" pbx-a pbx-b pbx-w
    boot_protected_site
}
boot_protected_site() {
    start_saved_site asterisk build_protected_site "$bin"/{repld,replctl,repl-witness} "$tools"/packaging/{systemd,witness}/* \
        "$here"/asterisk/{protected-site.sh,site.sh,installed.sh,cdr.sql,odbc.ini,etc/*}
}
set_up() { start_protected_site; }

find_roles() { wait_for 30 "the cluster is ok" site_is_ok; find_active; }
settle() { find_roles; stop_phone; }

# Ends the test's phones, and their calls.
stop_phone() {
    local pid
    while read -r pid; do
        ! grep -qaE 'held_call.py|callers.py' "/proc/$pid/cmdline" || kill "$pid"
    done < "$T/cgroup/switch/cgroup.procs" 2> /dev/null
    run "$active" "asterisk -rx 'channel request hangup all'"
}

both() { run pbx-a "$1" && run pbx-b "$1"; }
# as HOST USER COMMAND
as() { run "$1" "cd / && setpriv --reuid $2 --regid \$(id -g $2) --clear-groups bash -e" <<< "$3"; }
move_service() { run "$standby" "replctl move $standby" && find_roles; }
# reports HOST TEXT: waits until that host's status has the text
reports() { wait_for 30 "$1 reports '$2'" on "$1" "(replctl status || :) | grep -- '$2' > /dev/null"; }
# has_verdict HOST PATTERN
has_verdict() { wait_for 30 "the verdict on $1 has '$2'" on "$1" "replctl status --all | tr '\n' ' ' | grep -E -- '$2' > /dev/null"; }
# add_directories DIRECTORY...: the steps without ssh. The active host's output goes to /root/plan.
add_directories() {
    run "$active" "sed -i '/^directories = \[/a $(printf '"%s",' "$@")' /etc/replicator/pbx.toml"
    run "$standby" "systemctl stop replicator-failover@pbx"
    run "$active" "replctl protect --yes | tee plan"
    run "$standby" "replctl protect --yes"
    find_roles
}

# fails HOST TEXT COMMAND: the command must fail, and print the text
fails() {
    ! on "$1" "$3" > "$T/fails.log" 2>&1 || die "accepted on $1: $3"
    grep -q -- "$2" "$T/fails.log" || die "no '$2' from: $3"
}
# has_no_end CAUSE: checks that the held call has lasted since $mark
has_no_end() { [[ $(call_since "$mark") == '0 '* ]] || die "$1 has ended the call"; }
