#!/bin/bash
# Follows docs/guides/restore.md with real Asterisk, MariaDB, restic and an S3 server. The timer backs
# up a protected phone system, and then its hosts and its witness are destroyed. The new first host
# has another name and address, and both new hosts have other user ids.
#
#   fire.sh            all cases
#   fire.sh CASE...    only these; each begins and ends with a protected service on $active
#
# `REFRESH=1 fire.sh living new_hosts` also records the facts for the unit tests of the plans.
# shellcheck disable=SC2154,SC2034,SC2016
. "$(dirname "$0")/../lib.sh"
. "$here/cluster-page.sh"
. "$here/asterisk/site.sh"
. "$here/asterisk/checks.sh"
. "$here/restore/programs.sh"

guides=$here/../../docs/guides
page=$guides/restore.md
machines=(pbx-a pbx-b pbx-c pbx-w)
# An address on the loopback interface of the switch. No route leaves the machines' network.
s3=198.51.100.9
# A carried file, which only the first host has before the fire.
crontab=/var/spool/cron/crontabs/asterisk

s3_listens() { [ -n "$(outside ss -Hltn sport = 9000)" ]; }
start_s3() {
    mkdir "$T/buckets"
    outside ip address add $s3/32 dev lo
    (outside rclone serve s3 --config "" --addr $s3:9000 --auth-key your-key,your-secret "$T/buckets" > "$T/s3.log" 2>&1 &)
    wait_for 20 "the S3 server listens" s3_listens
    page=$guides/backup.md block ini s3 | sed "s|https://s3.example.com|http://$s3:9000|" > "$T/restic.env"
}

install_restic() {
    put "$1" /usr/local/bin "$(command -v restic)" "$here"/restore/{kill-once,killed-restore}
    put "$1" /etc/replicator "$T/restic.env"
    # At a full hour the timer would begin a backup, and the next one of a case would be refused.
    printf '[Timer]\nOnCalendar=\nOnActiveSec=1h\n' > "$T/later.conf"
    put "$1" /etc/systemd/system/replicator-backup@.timer.d -m644 "$T/later.conf"
}
await_ok() { wait_for 60 "the cluster is ok" says "$active" "pbx is ok"; }
back_up() { run "$active" "replctl backup"; }

set_up() {
    local n
    make_site fire "${machines[@]}"
    without_phone_system pbx-w
    for n in "${machines[@]}"; do cp -a "$T/$n" "$T/$n.new"; done
    start_s3
    power_on pbx-a pbx-b pbx-w
    for n in pbx-a pbx-b; do set_up_odbc $n; done
    set_up_asterisk pbx-a
    run pbx-a "echo '# nightly' | install -D -o asterisk -m 600 /dev/stdin $crontab"
    protect_site
    active=pbx-a
    await_answer
    register_bob
    make_calls
    for n in pbx-a pbx-b; do
        install_restic $n
        run $n "$(page=$guides/backup.md block sh enable | grep -v adjust)"
        # The timer would wait for an hour.
        printf '[Timer]\nOnActiveSec=1\nAccuracySec=1\n' > "$T/soon.conf"
        put $n /etc/systemd/system/replicator-backup@.timer.d -m644 "$T/soon.conf"
        # The backup would yield to all other tests on this machine.
        printf '[Service]\nNice=1\n' > "$T/eager.conf"
        put $n /etc/systemd/system/replicator-backup@.service.d -m644 "$T/eager.conf"
        run $n "systemctl daemon-reload && systemctl try-restart replicator-backup@pbx.timer"
    done
    for n in pbx-a pbx-b; do run $n "! replctl check | grep -e no-backup -e no-undo"; done
    wait_for 60 "the timer has made a backup" says pbx-b "last good backup"
}

# With several clusters in the repository, the guide's commands would need --at.
adopt_predecessors() {
    run "$active" 'for c in $(replctl restore --list | sed -n "s/.*  cluster \([0-9a-f]*\)$/\1/p" | sort -u); do
        replctl backup --adopt $c --yes || exit; done'
}

burn() {
    local n
    adopt_predecessors
    for n in "${machines[@]}"; do
        power_off "$n"
        rm -rf --one-file-system "${T:?}/$n" && cp -a "$T/$n.new" "$T/$n"
    done
    active=pbx-c
}

# buy MACHINE...: boots new machines, on which asterisk has the id that mysql had, and mysql an unused one.
# A swap would not do, because it hides a mapping that is the wrong way round.
buy() {
    local n
    power_on "$@"
    for n in "$@"; do
        install_product "$n"
        [ "$n" != pbx-w ] || continue
        install_restic "$n"
        run "$n" "bash -e" << 'END'
systemctl stop asterisk mariadb
a=$(id -u asterisk) m=$(id -u mysql)
for id in $a $m; do find /etc /var /run /usr/share/asterisk /usr/local /usr/lib/mysql -xdev -uid $id -print0 > $id; done
sed -i "s/^asterisk:x:$a:/asterisk:x:$m:/; s/^mysql:x:$m:/mysql:x:777:/" /etc/passwd
xargs -0 chown -h $m < $a
xargs -0 chown -h 777 < $m
systemctl start mariadb asterisk
END
    done
}

# follow BLOCK [LINES]: types the block's commands, or those that the sed script prints
follow() {
    local lines line host began
    mapfile -t lines < <(block text "$1" | sed -n "s/pbx-a/pbx-c/g; s/10.0.0.1/10.0.0.3/; s/32GiB/512MiB/; ${2:-p}")
    [ ${#lines[@]} != 0 ] || die "no commands in the block $1"
    for line in "${lines[@]}"; do
        host=${line%%#*} line=${line#*# } began=$SECONDS
        case $line in
            *--secret*) run "$host" "$(init_for_others < "$T/commands.log")" ;;
            *'| ssh'*) on "$host" "${line%% | ssh *}" | run pbx-w "${line##* 203.0.113.5 }" || exit ;;
            *) run "$host" "$line" <<< "$(confirmations "$line")" ;;
        esac
        say "$((SECONDS - began)) s: $host# ${line:0:40}"
    done
}

works_on_both_hosts() {
    local first=$active
    for active in pbx-b "$first"; do
        await_ok
        run "$active" "replctl move $active && grep nightly $crontab && stat -c '%U %a' $crontab | grep -x 'asterisk 600'"
        has_all_data
    done
}

record_facts() {
    [ -n "${REFRESH:-}" ] && [ "$active" = "$1" ] || return 0
    on "$1" "replctl restore --facts" > "$here/../../tools/manager/protect/src/protect/restore/tests/$2.json" || die "no facts"
}
await_rescue() {
    wait_for 120 "the rescue has ended" on "$active" "[ ! -e /etc/systemd/system/replicator-rescue-pbx-restore.service ]"
}
has_phones() { on "$active" "systemctl -q is-active asterisk"; }

# with_kills ARGUMENT...: repeats a restore, which is killed at one more place each time
with_kills() {
    local code
    run "$active" ": > kills"
    while :; do
        on "$active" "killed-restore $*" >> "$T/commands.log" 2>&1
        code=$?
        [ $code = 137 ] || break
        await_rescue
        if on "$active" "grep -qs '\"writing\"' /var/lib/replicator/pbx/protect.json"; then
            run "$active" "! mountpoint $mariadb_data"
            wait_for 20 "status names the restore" says "$active" "restore did not finish on $active"
        else
            wait_for 60 "the phones come back by themselves" has_phones
        fi
    done
    [ $code = 0 ] || die "the restore fails after a kill"
    run "$active" "grep -q rsync kills && [ ! -e /var/lib/replicator/pbx/pbx.download ]"
    say "restored after $(on "$active" "wc -l < kills") kills"
}

# Kills a restore when it has moved the files to the draft.
half_restore() {
    run "$active" 'mkdir -p half && printf "#!/bin/sh\nkill -KILL \$PPID\n" > half/rsync && chmod +x half/rsync'
    run "$active" 'PATH=/root/half:$PATH replctl restore --yes; [ $? = 137 ]'
    await_rescue
}

# Cuts the power after the stop of the service, and before the first write.
power_cut() {
    back_up
    run "$active" 'mkdir -p cut && printf "#!/bin/sh\ntouch /root/checks; exec sleep 600\n" > cut/e2fsck && chmod +x cut/e2fsck'
    run "$active" 'systemd-run -E PATH=/root/cut:$PATH replctl restore --yes'
    wait_for 120 "the restore has the volume" on "$active" "[ -e checks ]"
    power_off "$active"
    power_on "$active"
    await_rescue
    await_answer
    run "$active" "replctl restore --abandon --yes"
    await_ok
    run "$active" "replctl move $active"
    has_all_data
}

new_hosts() {
    local began
    # With REFRESH=1, `living` has made calls since the last backup.
    [ -z "${REFRESH:-}" ] || back_up
    burn
    buy pbx-c pbx-b pbx-w
    began=$SECONDS
    follow fire 1,5p
    record_facts pbx-c new-host
    follow fire '6,$p'
    say "the screen took $((SECONDS - began)) s at load $(cut -d ' ' -f 1 /proc/loadavg):$(grep -m 1 ' volume data=' "$T/commands.log")"
    register_bob
    has_all_data
    works_on_both_hosts
}

features() {
    run "$active" "replctl mark whole && mariadb -e 'drop table asteriskcdrdb.cdr' && rm -r $mailbox"
    run "$active" "replctl attach data /dev/old --at whole | tail -n 1 | sh && cp -a /mnt/old-data$mailbox $mailbox"
    run "$active" "$(page=$guides/undo.md block sh mariadb)"
    run "$active" "umount /mnt/old-data && replctl detach /dev/old"
    has_all_data
    run "$active" "replctl mark again && rm -r $mailbox && replctl rewind --yes --to again"
    run "$active" "replctl verify && replctl resize data 640MiB"
    for n in pbx-b "$active"; do run "$n" "sed -i '/^name = \"data\"/,/^size/s/512MiB/640MiB/' /etc/replicator/pbx.toml && replctl adjust"; done
    has_all_data
    back_up
    await_ok
}

living() {
    local pid
    back_up
    pid=$(asterisk_pid "$active") || die "Asterisk does not run"
    record_facts pbx-a living
    follow trial
    run "$active" "chattr +i /etc/asterisk/pjsip.conf && ! replctl restore --yes 2> said && grep 'nothing was changed.*chattr' said"
    run "$active" "grep -o 'chattr -ia .*conf' said | sh"
    run pbx-b "ls /var/tmp/trial/data$mailbox/*.wav && ! replctl restore --yes"
    run "$active" "sed s/long/wrong/ /etc/replicator/restic.env > wrong && ! replctl restore --yes --from wrong && ! replctl restore"
    [ "$(asterisk_pid "$active")" = "$pid" ] || die "a trial or a refusal has restarted Asterisk"
    run "$active" "mariadb -e 'drop table asteriskcdrdb.cdr' && rm -r $mailbox && touch /etc/asterisk/later"
    half_restore
    run "$active" "! replctl backup && replctl restore --abandon --yes && ls /etc/asterisk/later"
    with_kills
    run "$active" "[ ! -e /etc/asterisk/later ]"
    has_all_data
}

# Kills a restore while Asterisk starts, which takes until the repeated command has made its plan.
killed_at_start() {
    local database
    back_up
    burn
    buy pbx-c pbx-b pbx-w
    follow fire 1,5p
    printf '[Service]\nExecStartPre=+/bin/sh -c "touch /root/starts; until grep -qs ^.1/ /root/second; do sleep 0.2; done"\n' > "$T/slow.conf"
    put pbx-c /etc/systemd/system/asterisk.service.d -m644 "$T/slow.conf"
    run pbx-c "systemctl daemon-reload && systemd-run -u first replctl restore --yes"
    wait_for 60 "Asterisk is starting" on pbx-c "[ -e starts ] && systemctl -q is-active mariadb"
    database=$(on pbx-c "pidof mariadbd")
    run pbx-c "systemctl kill -s KILL first && replctl restore --yes --scratch /var/tmp > second && grep 'backup --enable' second"
    [ "$(on pbx-c "pidof mariadbd")" = "$database" ] || die "the repeated restore has restarted the database"
    follow fire '7,$p'
    register_bob
    has_all_data
}

moved_half_way() {
    back_up
    half_restore
    run "$active" "replctl move pbx-b && replctl restore --yes"
    has_all_data
}

lost_half_way() {
    local first=$active way_back
    back_up
    await_ok
    half_restore
    power_off "$first"
    active=pbx-b
    run pbx-b "! replctl service start && ! pidof asterisk mariadbd"
    wait_for 20 "status names the cause" says pbx-b "half restored"
    # The way back must lead to the state before the first attempt, and not to the half-restored one.
    way_back=$(on pbx-b "replctl restore --abandon" | grep -o 'replctl rewind --to .*') || die "--abandon names no way back"
    run pbx-b "replctl restore --yes | tee said && grep -F 'to undo it: $way_back ' said"
    has_old_data
    run pbx-b "$way_back --yes"
    has_all_data
    power_on "$first"
    wait_for 20 "status names the old restore" says pbx-b "restore did not finish on $first"
    grep -q 'restore --abandon' "$T/status.log" && ! grep -q 'restore --yes' "$T/status.log" || die "the advice would replace the data without a question"
    run "$first" "replctl restore --yes"
    active=$first
    await_ok
    run "$first" "replctl move $first"
    has_all_data
}

alone_with_kills() {
    local setting=/etc/mysql/mariadb.conf.d/50-server.cnf
    run "$active" "printf '[mysqld]\\nmax_connections = 77\\n' >> $setting"
    run "$active" "sed -i 's/^bind.*/bind = $address/' /etc/asterisk/pjsip.conf"
    back_up
    burn
    buy pbx-c
    follow fire 3p
    run pbx-c "! replctl restore --yes"
    address=192.0.2.20
    with_kills "$(block text alone | grep -o -- '--.*')" --address $address/24 --gateway 192.0.2.1
    run pbx-c "mariadb -Ne 'select @@max_connections' | grep -x 77"
    power_off pbx-c
    power_on pbx-c
    has_old_data
    # The backup still has the old address, and the service now has its section.
    wait_for 30 "the service runs" says pbx-c "pbx-c serves"
    run pbx-c "replctl restore --yes --alone && grep -x 'bind = $address' /etc/asterisk/pjsip.conf"
    has_all_data
    follow fire 7p
    back_up
    buy pbx-b pbx-w
    follow fire '1p; 4,5p'
    follow admit
    run pbx-b "chattr +i $setting && ! replctl restore --only-settings --yes 2> said && grep 'nothing was changed.*chattr' said"
    run pbx-b "chattr -i $setting"
    follow fire '8,$p'
    works_on_both_hosts
}

script_backup() {
    page=$guides/backup.md block sh | sed '/^restic backup/q' | run "$active" "cat > script" || exit
    run "$active" "replctl backup --mount data -- sh script"
    burn
    buy pbx-c pbx-b pbx-w
    for n in pbx-c pbx-b; do set_up_odbc $n; done
    follow fire "s|restore  .*|restore --address $address/24|; p"
    has_all_data
}

cases=(new_hosts moved_half_way features living power_cut lost_half_way killed_at_start alone_with_kills script_backup)
check_names "${cases[*]}" "$@"
[ $# != 0 ] || set -- "${cases[@]}"
need ss
need_restic
need_site
need_rclone
set_up
for case in "$@"; do
    say "$case"
    "$case" || die "$case"
done
say "all cases have passed"
