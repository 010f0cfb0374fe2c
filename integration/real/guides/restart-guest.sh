#!/bin/bash
# The guest of restart.sh: the steps that do not depend on the cluster manager. The service runs on
# pbx-a, because the kernel's NBD client works only in the first network namespace.
. "$(dirname "$0")/guest-systemd.sh"

hosts=(pbx-a pbx-b pbx-c)
pgbin=$(printf '%s\n' /usr/lib/postgresql/*/bin | sort -V | tail -n 1)
rows=/run/rows

# install_hosts CONFIG: installs the older package and starts repld on each host. CONFIG is appended
# to the config.
install_hosts() {
    local n
    start_hosts
    mkdir /mnt/machine
    must mount -t hostfs -o ro,/etc none /mnt/machine
    # PostgreSQL and the resource agents need these parts of /etc.
    must tar -C /mnt/machine -cf $share/etc.tar alternatives pam.d security login.defs
    for n in "${hosts[@]}"; do
        run "$n" "tar -C /etc -xf $share/etc.tar && dpkg -i $share/old.deb"
        run "$n" "printf '127.0.0.1 localhost\n10.0.0.1 pbx-a\n10.0.0.2 pbx-b\n10.0.0.3 pbx-c\n' > /etc/hosts"
        # All hosts share one processor, and apt keeps it busy for longer than the default lease.
        run "$n" "sed -f $share/resize $share/block-2 > /etc/replicator/pbx.toml"
        run "$n" "printf 'lease_ms = ${LEASE_MS:-3000}\n\n[tls]\ninsecure = true\n\n$1' >> /etc/replicator/pbx.toml"
        run "$n" "mkdir -p /srv/pbx && install -d -o postgres /run/postgresql && ln -sf $pgbin/pg_ctl /usr/local/bin/"
        page "$n" 3
    done
    for n in "${hosts[@]}"; do within 30 is "$n" 's["node"]' "$n"; done
    page pbx-a 4
    run pbx-a "install -d -o postgres -m 0700 /srv/pbx/postgresql && mkdir /srv/pbx/log"
    run pbx-a "cd / && runuser -u postgres -- $pgbin/initdb --no-sync --wal-segsize=1 --auth=trust -D /srv/pbx/postgresql"
    run pbx-a "umount /srv/pbx && replctl detach /dev/nbd0"
    say "three hosts run the package; the volume has a database"
}

sql() { "$pgbin/psql" -XAtq -h /run/postgresql -U postgres -c "$1"; }
committed() { wc -l < $rows; }
more_than() {
    kill -0 "$client" 2> /dev/null || fail "the client has lost its connection: $(tail -n 3 $share/client.log)"
    [ "$(committed)" -gt "$1" ]
}
goes_on() { within 30 more_than $(($(committed) + 10)); }
start_client() {
    within 60 sql "select 1" > /dev/null
    rm -f $rows.stop
    touch $rows
    /usr/bin/python3 $share/restart.py $rows >> $share/client.log 2>&1 &
    client=$!
    goes_on
}
stop_client() {
    touch $rows.stop
    wait "$client" || fail "the client has failed: $(tail -n 3 $share/client.log)"
    has_all_rows
}
has_all_rows() {
    local missing
    missing=$(comm -23 <(cut -d' ' -f1 $rows | sort) <(sql "select n from calls" | sort) | wc -l)
    [ "$missing" = 0 ] || fail "$missing committed rows are missing"
}
no_errors() { ! dmesg | grep -E 'I/O error.*WRITE|EXT4-fs error|lost (a?sync )?page write' || fail "the kernel has logged I/O errors"; }

# programs HOST: prints the pid and the file of the host's repld, auto-failover and holder
programs() {
    # shellcheck disable=SC2016
    on "$1" 'for pid in $(pgrep --ns $$ --nslist pid -f "^[^ ]*(repld --config|replctl .*(auto-failover$|hold ))"); do echo "$pid $(readlink /proc/$pid/exe)"; done'
}

# update_hosts COUNT: runs the guide's commands on each host. COUNT programs run on pbx-a.
update_hosts() {
    local n old new from epoch
    epoch=$(field pbx-a 's["epoch"]')
    for n in pbx-c pbx-b pbx-a; do
        page $n update-1 1
        old=$(programs $n)
        [ -n "$old" ] && ! grep -v '(deleted)$' <<< "$old" || fail "the package has not replaced the files of $n: $old"
        goes_on
        from=$(committed)
        page $n update-1 2 '$'
        new=$(programs $n)
        [ "$new" = "${old// (deleted)/}" ] || fail "$n ran $old, and now runs $new"
        goes_on
        say "$n runs $(wc -l <<< "$new") new programs under their old pids; the longest commit took $(longest "$from") s"
    done
    [ "$(wc -l <<< "$new")" = "$1" ] || fail "pbx-a runs $new"
    is pbx-a '(s["role"], s["epoch"])' "('Primary', $((epoch + 1)))" || fail "there was another promotion"
    no_errors
}
# longest ROW: prints the duration of the longest commit after that row
longest() { tail -n "+$(($1 + 1))" $rows | cut -d' ' -f2 | sort -n | tail -n 1; }

# begin_stuck_restart OPTION...: runs replctl restart in the background, as $restart, and returns
# when the new program is stuck. That program passes the checks, but then waits for `release`.
begin_stuck_restart() {
    rm -f /run/replicator/{stuck,release}
    must mv /usr/sbin/repld /usr/sbin/repld.real
    cat > /usr/sbin/repld << END
#!/bin/sh
[ \$\$ = $(systemctl show -P MainPID repld@pbx) ] || exec /usr/sbin/repld.real "\$@"
touch /run/replicator/stuck
until [ -s /run/replicator/release ]; do sleep 0.1; done
[ "\$(cat /run/replicator/release)" != exit ] || exit 1
exec /usr/sbin/repld "\$@"
END
    must chmod 755 /usr/sbin/repld
    replctl restart "$@" &
    # shellcheck disable=SC2034 # for the script of the cluster manager
    restart=$!
    within 20 test -e /run/replicator/stuck
}
# release start|exit: puts the real program back. The stuck one executes it, or exits with 1.
release() {
    must mv /usr/sbin/repld.real /usr/sbin/repld
    echo "$1" > /run/replicator/release
}
# reserved_for SECONDS: whether the peers' reservation has at most that long left
reserved_for() { is pbx-b "s['restart']['left_ms'] <= $1 * 1000" True; }

# survives_crash: the new program is stuck for several leases, and then exits. systemd runs the
# ExecStopPost= line and starts repld again, which completes the restart.
survives_crash() {
    local from
    from=$(committed)
    begin_stuck_restart --reservation 120
    within 30 reserved_for 108
    release exit
    wait $restart || fail "replctl restart: exit $?"
    goes_on
    no_errors
    say "the new repld hangs and crashes, and systemd starts it again: the longest commit took $(longest "$from") s"
}

is_released() { ! grep -q " /srv/pbx " /proc/mounts && ! pgrep -x postgres > /dev/null; }
# stops_and_returns WHAT: the service must stop although its disk is gone, and start again with all
# rows once repld is back
stops_and_returns() {
    within 60 is_released
    wait "$client" && fail "the client has not noticed the stop"
    [ ! -e /usr/sbin/repld.real ] || release start
    start_client
    has_all_rows
    dmesg --clear
    say "$1: the service stops, and starts again with all $(committed) committed rows"
}
# survives_failure: the new program is stuck for longer than the reservation
survives_failure() {
    begin_stuck_restart --reservation 10
    wait $restart && fail "replctl restart has succeeded without a repld"
    stops_and_returns "repld is not back in time"
}

# shellcheck source=/dev/null
. "$share/restart-$(< $share/manager)-guest.sh"
touch $share/passed
off
