#!/bin/bash
# Takes one protected Asterisk through the manual's path, page by page, with the printed commands and
# default time-outs. After each procedure, a phone must get through, and all call records and
# voicemail must be there. Every block marked `console service` must have run in the end.
#
#   manual.sh           all pages
#   manual.sh PAGE...   asterisk.md, and then only these; "restore" needs "backup" before it
# shellcheck disable=SC2154,SC2034,SC2016
. "$(dirname "$0")/../lib.sh"
. "$here/cluster-page.sh"
. "$here/machines.sh"
. "$here/asterisk/installed.sh"
. "$here/asterisk/calls.sh"
. "$here/asterisk/guide.sh"
. "$here/asterisk/checks.sh"

guides=$here/../../docs/guides
path=(status operate undo backup restore recovery security)
machines=(pbx-a pbx-b pbx-c pbx-w)
config=/etc/replicator/pbx.toml
alerts=/var/lib/replicator/alerts

# --- Typing the pages' commands.

# type_on HOST COMMAND: runs a printed command with the replacements of `instead`, and answers its
# questions. The witness has no ssh, so a pipe stands in for it.
type_on() {
    local line
    line=$(sed -f "$T/replacements" <<< "$2")
    echo "$1# $line" >> "$T/commands.log"
    if [[ $line =~ ^(.*)\ \|\ ssh\ 203.0.113.5\ (.*) ]]; then
        on "$1" "${BASH_REMATCH[1]}" | on pbx-w "${BASH_REMATCH[2]}"
    else
        on "$1" "$line" <<< "$(confirmations "$line")"
    fi 2>&1 | tee -a "$T/commands.log"
}

# Gives console.py its program `type_on`.
share_type_on() {
    mkdir "$T/bin"
    {
        echo '#!/bin/bash'
        declare -p T clean_env host_kind
        declare -f type_on confirmations on on_machine in_group has_own_kernel
        echo 'set -o pipefail; type_on "$@"'
    } | install /dev/stdin "$T/bin/type_on"
    printf '%s\n' 's/32GiB/1GiB/; s/48GiB/1536MiB/' "s|$T/pbx-./disk|/dev/old|" > "$T/replacements"
}

# instead TEXT OTHER: replaces an example's value in all later commands
instead() { echo "s|$1|$2|" >> "$T/replacements"; }

# steps HEADING [N]: runs the `console service` blocks under a heading of $page, or only the Nth one
steps() { TAG=service plain_steps "$@"; }
# plain_steps HEADING [N]: runs the `console` blocks, which also apply without [service]
plain_steps() {
    /usr/bin/python3 "$here/console.py" "$T" "$page" "$@" || die "${page##*/}, \"$1\""
    say "${page##*/}: $*"
}
# typed HOST COMMAND: runs a command that $page has in its text
typed() {
    grep -qF -- "$2" "$page" || die "${page##*/} no longer has: $2"
    "$T/bin/type_on" "$@" > /dev/null || die "on $1: $2"
}
# text_steps NAME: runs a `text` block with prompts
text_steps() {
    local lines line
    mapfile -t lines < <(block text "$1")
    [ ${#lines[@]} != 0 ] || die "no commands in the block $1"
    for line in "${lines[@]}"; do
        case $line in
            *--secret*) run "${line%%#*}" "$(init_for_others < "$T/commands.log")" ;;
            *) typed "${line%%#*}" "${line#*# }" ;;
        esac
    done
    say "${page##*/}: $1"
}
# first_block HEADING LANGUAGE: prints the first such block below a heading of $page
first_block() {
    awk -v title="## $1" -v fence='```'"$2" '$0 == title { below = 1 } inside && /^```/ { exit } inside; below && $0 == fence { inside = 1 }' "$page" |
        grep . || die "${page##*/} has no $2 block under \"$1\""
}

# --- The state of the site.

# works_on HOST: waits until the cluster is ok, and checks the data and a call on that host
works_on() {
    settle
    serves_on "$1"
}
move_to() { run "$1" "replctl move $1" && works_on "$1"; }
# edit SED-SCRIPT HOST...: changes the config
edit() {
    local n
    for n in "${@:2}"; do run "$n" "sed -i '$1' $config"; done
}
# append TEXT HOST...: adds to the config
append() {
    local n
    [ -n "$1" ] || exit
    for n in "${@:2}"; do run "$n" "cat >> $config" <<< $'\n'"$1"; done
}
adjust_all() { run pbx-a "replctl adjust --all" < /dev/null; }
is_past() { [ "$EPOCHSECONDS" -gt "$1" ]; }
# Sets $moment to a time at which the volumes have all data so far, as `--at` takes it.
note_the_moment() {
    run "$active" "sync -f /srv/pbx && replctl attach data /dev/now --at now && replctl detach /dev/now"
    wait_for 5 "a second passes" is_past "$EPOCHSECONDS"
    moment=$(on "$active" "date +%T")
    wait_for 5 "a second passes" is_past "$EPOCHSECONDS"
}

# buy MACHINE...: replaces the machines by new ones, with the phone system and the packages
buy() {
    local n running=() page=$guides/asterisk.md
    for n in "$@"; do
        power_off "$n"
        rm -rf --one-file-system "${T:?}/$n" && cp -a "$T/$n.new" "$T/$n"
    done
    power_on "$@"
    for n in "$@"; do
        put "$n" /root "$T"/packages/repl{icator,-witness}_*.deb
        if [ "$n" = pbx-w ]; then follow "$n" witness-package; else follow "$n" package; fi
    done
    for n in pbx-a pbx-b pbx-c; do ! has_power $n || running+=("$n"); done
    set_up_ssh "${running[@]}"
}
install_notify() { run "$1" "install /dev/stdin /usr/local/sbin/notify" <<< $'#!/bin/sh\necho "$1" >> '$alerts; }
install_restic() {
    put "$1" /usr/local/bin "$(command -v restic)"
    page=$guides/backup.md block ini | run "$1" "cat > /etc/replicator/restic.env" || exit
}

# --- The pages. Each begins and ends with a healthy service on pbx-a.

page_asterisk() {
    local n
    # A repository on the file system of the stores would be a finding.
    mount -t tmpfs -o X-mount.mkdir storage "$T/storage" && at_end "umount -l $T/storage" || skip "no tmpfs"
    make_machines "$debian" "${machines[@]}"
    at_end "keep_logs manual"
    share_type_on
    for n in "${machines[@]}"; do cp -a "$T/$n" "$T/$n.new"; done
    before_the_guide
    without_phone_system pbx-w.new
    install_packages
    set_up_ssh pbx-a pbx-b
    set_it_up
    try_it
    move_to pbx-a
}

page_status() {
    steps "Which node serves?"
    append "$(block toml)" pbx-a
    install_notify pbx-a
    steps "Get alerts"
    run pbx-b "test -x /usr/local/sbin/notify"
    power_off pbx-b
    steps "How do I repair a fault?"
    wait_for 20 "an alert names pbx-b" on pbx-a "grep -q 'degraded.*pbx-b' $alerts"
    power_on pbx-b
    works_on pbx-a
    steps "Which faults happened earlier?"
    steps "Collect an incident for support"
    typed pbx-a "replctl top"
}

maintain() {
    local update
    plain_steps "Move the service"
    works_on pbx-b
    move_to pbx-a
    steps "Work on the service"
    works_on pbx-a
    steps "Reboot a host"
    reboot_machine pbx-a
    works_on pbx-b

    # These hosts use nbdfuse, so the Primary refuses `restart`, and is updated with a move.
    update=$(first_block "Update without stopping the service" sh) || exit
    run pbx-a "set -e; $update"
    settle
    run pbx-b "replctl restart; [ \$? = 12 ]"
    typed pbx-b "systemctl stop replicator-failover@pbx"
    typed pbx-b "systemctl try-restart repld@pbx replicator-web@pbx replicator-standby@pbx replicator-reset@pbx"
    typed pbx-b "systemctl start replicator-failover@pbx"
    works_on pbx-a
    typed pbx-a "replctl upgrade"

    append $'[scrub]\nevery = "1d"' pbx-a
    steps "Change the config while it runs"
}

change_volumes() {
    local volume
    run pbx-a "! $(block sh grow | sed -f "$T/replacements") 2> refusal && grep 'nothing was resized' refusal"
    steps "Grow a volume"
    run pbx-a '[ $(df --output=size -m /srv/pbx | tail -n 1) -gt 1300 ]'
    edit '/^name *= "data"/,/^size/s/1GiB/1536MiB/' pbx-a
    adjust_all

    run pbx-a "mkdir /opt/prompts && echo hello > /opt/prompts/greeting"
    edit 's|^directories *= \[|&"/opt/prompts", |' pbx-a
    steps "Add a directory"
    works_on pbx-a

    volume=$(first_block "Add a volume" toml) || exit
    append "${volume/GiB/MiB}" pbx-a
    steps "Add a volume"
    edit "s|^mount *=.*|$(block toml mount)|" pbx-a
    steps "Add a directory"
    run pbx-a "echo call > /srv/recordings/first"
    settle
    move_to pbx-b
    run pbx-b "grep hello /opt/prompts/greeting && mountpoint /srv/recordings && grep call /srv/recordings/first"
    move_to pbx-a

    edit '/^mount *=/s/, recordings = "[^"]*"//' pbx-a
    steps "Remove a volume"
    edit '/^\[\[volume\]\]/ { N; /recordings/ { N; d } }' pbx-a
    adjust_all
    works_on pbx-a
}

change_hosts() {
    buy pbx-c
    set_up_odbc pbx-c
    append "$(block toml host)" pbx-a
    steps "Add a host"
    settle
    run pbx-a "replctl move pbx-c"
    serves_on pbx-c
    move_to pbx-a
    plain_steps "Take a host out of service"
    settle
    steps "Remove a host"
    power_off pbx-c
    edit '/^\[\[node\]\]/ { N; /pbx-c/ { N; N; N; N; N; d } }' pbx-a
    adjust_all
    works_on pbx-a
}

page_operate() {
    maintain
    change_volumes
    change_hosts
}

drop_the_data() { run "$active" "mariadb -e 'drop table asteriskcdrdb.cdr' && rm -r $mailbox"; }

page_undo() {
    local recordings=/srv/pbx/var/spool/asterisk/monitor
    run "$active" "mkdir -p $recordings && echo call > $recordings/1.wav"
    note_the_moment
    instead "--at 10:15" "--at $moment"
    drop_the_data
    run "$active" "rm -r $recordings"
    plain_steps "Get a deleted directory back" 1
    run pbx-a "grep call $recordings/1.wav"
    run pbx-a "$(block sh voicemail)"
    run pbx-a "$(block sh mariadb)"
    plain_steps "Get a deleted directory back" 2
    works_on pbx-a
    steps "Go back to before a change" 1
    drop_the_data
    steps "Go back to before a change" 2
    works_on pbx-a
}

page_backup() {
    install_restic pbx-a
    put pbx-b /usr/local/bin "$(command -v restic)"
    follow pbx-a enable
    run pbx-b "systemctl is-enabled replicator-backup@pbx.timer && stat -c %a /etc/replicator/restic.env | grep -x 600"
    plain_steps "Set up backups"
    run pbx-a "mv /etc/asterisk/extensions.conf ."
    steps "Restore one file"
    run pbx-a "cmp {/etc/asterisk,.}/extensions.conf"
}

page_restore() {
    text_steps trial
    run pbx-b "ls /var/tmp/trial/data$mailbox/*.wav"
    note_the_moment
    instead "yesterday 10:15" "$moment"
    drop_the_data
    steps "Restore on a running cluster"
    works_on pbx-a

    run pbx-a "replctl backup"
    power_off pbx-b
    power_off pbx-a
    buy pbx-a pbx-b pbx-w
    install_restic pbx-a
    install_restic pbx-b
    install_notify pbx-a
    install_notify pbx-b
    instead data=1GiB data=1536MiB
    text_steps fire
    works_on pbx-a
    log_is_written_out pbx-a
    run pbx-b "[ \$(grep -c ^spare_addresses $config) = 2 ]"
}

# cut_power MACHINE...: waits until the last calls are on the disk, and switches the machines off
cut_power() {
    local n
    await_write_back
    for n in "$@"; do power_off "$n"; done
}

replace_machines() {
    cut_power pbx-a
    steps "Three hosts, or two and a witness: one host is lost"
    serves_on pbx-b
    buy pbx-a
    set_up_odbc pbx-a
    put pbx-a /usr/local/bin "$(command -v restic)"
    steps "Replace a dead disk or host" 1
    settle
    move_to pbx-a
    move_to pbx-b

    plain_steps "Replace a dead disk or host" 1
    run pbx-a "rm -r /var/lib/replicator/pbx"
    plain_steps "Replace a dead disk or host" 2
    steps "Replace a dead disk or host" 2
    works_on pbx-b

    buy pbx-w
    steps "The witness is lost"
    works_on pbx-b
}

# The service fails on both hosts, until its program is back.
repair_the_service() {
    local n
    for n in pbx-a pbx-b; do run $n "mv /usr/sbin/asterisk . && ln -s /bin/false /usr/sbin/asterisk"; done
    run pbx-b "systemctl kill -s KILL asterisk"
    wait_for 60 "status names the failure" says pbx-b service-failed
    for n in pbx-a pbx-b; do run $n "mv asterisk /usr/sbin/"; done
    steps "The service does not answer"
    settle
    move_to pbx-b
}

is_peer() { on "$1" "replctl status" | grep -E "^ *$2 .* $3 " > /dev/null; }
# rejoin FILE: first saves that file of the volume from pbx-a
rejoin() {
    local heading="Rejoin after a forced promotion"
    power_on pbx-a
    typed pbx-a "systemctl disable --now replicator-failover@pbx"
    wait_for 30 "pbx-a finds the forced host" is_peer pbx-a pbx-b StandAlone
    steps "$heading"
    run pbx-a "cp -a /mnt/old-data$1 . && umount /mnt/old-data && replctl detach /dev/old1"
    plain_steps "$heading" 1
    wait_for 30 "pbx-a is connected" is_peer pbx-b pbx-a Connected
    plain_steps "$heading" 2
    typed pbx-a "systemctl enable --now replicator-failover@pbx"
    [ -d "$T/cgroup/pbx-w" ] || power_on pbx-w
    on pbx-w "repl-witness list" | grep -om 1 'pbx-[0-9a-f]\{16\}' > "$T/witness-name"
    plain_steps "Rejoin the witness" 1
    plain_steps "$heading" 3
    works_on pbx-b
}

force_promotions() {
    cut_power pbx-w pbx-a
    wait_for 20 "the service is down" says pbx-b "pbx is down"
    plain_steps "Force a promotion"
    serves_on pbx-b
    rejoin "$mailbox"

    # pbx-a continues alone and is then lost, so pbx-b has an old copy.
    move_to pbx-a
    cut_power pbx-b
    run pbx-a "touch /srv/pbx/newest && sync -f /srv/pbx"
    power_off pbx-a
    power_on pbx-b
    wait_for 30 "pbx-b reaches the witness" is_peer pbx-b pbx-w Connected
    plain_steps "Force a promotion"
    serves_on pbx-b
    run pbx-b "[ ! -e /srv/pbx/newest ]"
    rejoin /newest
}

# pbx-b continues alone, and then loses the witness too.
replace_both() {
    cut_power pbx-a
    run pbx-b "touch /srv/pbx/alone && sync -f /srv/pbx"
    wait_for 20 "pbx-b needs no vote" on pbx-b "replctl status --json | grep '\"is_exempt\": *true' > /dev/null"
    power_off pbx-w
    wait_for 20 "both are down" says pbx-b "pbx-a and pbx-w are down"
    plain_steps "Force a promotion"
    serves_on pbx-b
    buy pbx-a
    set_up_odbc pbx-a
    put pbx-a /usr/local/bin "$(command -v restic)"
    steps "Replace a dead disk or host" 1
    buy pbx-w
    steps "The witness is lost"
    works_on pbx-b
    run pbx-b "test -e /srv/pbx/alone"
}

page_recovery() {
    replace_machines
    repair_the_service
    cut_power pbx-a pbx-b pbx-w
    power_on pbx-a pbx-b pbx-w
    settle
    move_to pbx-b
    force_promotions
    replace_both
    move_to pbx-a
}

page_security() {
    local before
    steps "Ports and encryption"
    run pbx-a "replctl status --verbose | grep 'all connections are encrypted'"
    run pbx-a "! runuser -u asterisk -- ls /run/replicator/pbx/ && ! runuser -u asterisk -- cat /etc/replicator/pbx.secret"
    before=$(asterisk_pid pbx-a && on pbx-a "sha256sum /etc/replicator/pbx.secret")
    steps "Replace the secret" 1
    run pbx-b "grep 'still trusts the old secret' <(replctl check)"
    steps "Replace the secret" 2
    run pbx-b "! grep 'still trusts the old secret' <(replctl check)"
    works_on pbx-a
    run pbx-a "[ $(asterisk_pid pbx-a) = ${before%%$'\n'*} ] && ! sha256sum -c" <<< "${before#*$'\n'}"
}

pages=("$@")
[ $# != 0 ] || pages=("${path[@]}")
check_names "${path[*]}" "$@"
need_root
need sipp dh journalctl ss restic /usr/bin/python3
scratch
fetch_debian
build_packages

for name in asterisk "${pages[@]}"; do
    page=$guides/$name.md
    "page_$name"
    ! grep -qx '```console service' "$page" || TAG=service /usr/bin/python3 "$here/console.py" "$T" "$page" || die "$name.md"
done
page=$guides/asterisk.md
go_back
