#!/bin/bash
# Follows the section "Monitoring" of docs/guides/fleet.md on three hosts with auto-failover. Icinga 2
# runs the check on pbx-b without root, a Prometheus outside scrapes all hosts, and pbx-b logs to
# systemd-journald. Then the Primary loses its power.
. "$(dirname "$0")/../lib.sh"
. "$here/namespaces.sh"
. "$here/cluster-page.sh"
page=$here/../../docs/guides/fleet.md
need_root
need icinga2 prometheus curl setpriv systemd-cat journalctl /lib/systemd/systemd-journald /usr/bin/python3
scratch
make_switch
outside ip address add 10.0.0.254/24 dev br0

# Other accounts may be unable to reach the build directory.
install -D -t "$T/bin" "$bin/replctl"
# The hosts get the package's group in a file of their own.
{
    grep -v '^replicator-monitor:' /etc/group
    echo replicator-monitor:x:64123:nagios
} > "$T/group"
printf '#!/bin/sh\nexec sleep infinity\n' > "$T/service"
chmod 755 "$T/service"
config=/etc/replicator/pbx.toml

boot_monitored_host() {
    rm -rf "$T/$1/run"
    start_bare_host "$1" /var/log
    # The unit of repld creates that directory.
    run "$1" "mount --bind $T/group /etc/group && mkdir -m 711 /run/replicator"
}

# launch HOST NAME COMMAND...: starts a daemon. On pbx-b, its output goes to the journal as a unit's does.
launch() {
    # shellcheck disable=SC2016
    local unit=(systemd-cat -t "$2" sh -c 'JOURNAL_STREAM=$(stat -Lc %d:%i /proc/$$/fd/2) exec "$@"' -)
    [ "$1" = pbx-b ] || unit=()
    (exec_on "$1" "${unit[@]}" "${@:3}" >> "$T/$1-$2.log" 2>&1 < /dev/null &)
}
start_node() {
    launch "$1" repld "$bin/repld"
    wait_for 30 "$1 answers" try "$1" "replctl status"
    launch "$1" failover "$bin/replctl" auto-failover
}
as_account() { (exec_on "$1" setpriv --reuid "$2" --regid "$(id -g "$2")" --init-groups "${@:3}") > "$T/account.log" 2>&1; }

# check_gives HOST ACCOUNT CODE PATTERN [ARGUMENT...]
check_gives() {
    as_account "$1" "$2" "$T/bin/replctl" status --nagios "${@:5}"
    [ $? = "$3" ] && [ "$(wc -l < "$T/account.log")" = 1 ] && grep -qE "^REPLICATOR $4" "$T/account.log"
}
# set_metrics FILE: gives all hosts the table that `certs metrics` has printed
set_metrics() {
    local n
    for n in "${names[@]}"; do
        sed -i '/^\[metrics\]$/,$d' "$T/$n$config"
        sed -n '/^\[metrics\]$/,/^$/p' "$1" >> "$T/$n$config"
        run "$n" "replctl adjust"
    done
}

for n in "${names[@]}"; do
    boot_monitored_host "$n"
    {
        print_config 16MiB data=16MiB
        printf '\n[policy]\nmemory = "64MiB"\ndisk_timeout_ms = 30000\n\n[failover]\ncommand = "%s"\n\n' "$T/service"
    } > "$T/$n$config"
    chmod 600 "$T/$n$config"
done
printf '[metrics]\nlisten = "127.0.0.1:9783"\n' >> "$T/pbx-c$config"
run pbx-a "replctl certs new > /dev/null"
for n in pbx-b pbx-c; do cp -p "$T"/{pbx-a,"$n"}/etc/replicator/pbx.secret; done

mkdir -p "$T/pbx-b/run/systemd/journald.conf.d"
printf '[Journal]\nStorage=volatile\nReadKMsg=no\nAudit=\nForwardToWall=no\n' > "$T/pbx-b/run/systemd/journald.conf.d/test.conf"
(exec_on pbx-b /lib/systemd/systemd-journald > "$T/journald.log" 2>&1 < /dev/null &)
wait_for 10 "journald listens" test -S "$T/pbx-b/run/systemd/journal/stdout"
# has_logged NAME PRIORITY PATTERN
has_logged() { on pbx-b "journalctl -q -o cat -t $1 PRIORITY=$2" | grep -E "$3" > /dev/null; }

launch pbx-b repld "$bin/repld"
wait_for 10 "the failed start of repld is an error" has_logged repld 3 '^repld: .*replctl create'
launch pbx-b failover "$bin/replctl" --config /none auto-failover
wait_for 10 "the failed start of auto-failover is an error" has_logged failover 3 '^replctl: .*/none'
launch pbx-b witness "$bin/repl-witness" serve --no-such-option
wait_for 10 "the failed start of repl-witness is an error" has_logged witness 3 '^repl-witness: '
check_gives pbx-b nagios 2 'CRITICAL - pbx: repld does not listen' || die "a stopped repld is not critical"

for n in "${names[@]}"; do run "$n" "replctl create"; done
for n in "${names[@]}"; do start_node "$n"; done
wait_for 30 "pbx-a is promoted" try pbx-a "replctl promote"
wait_for 30 "the check is OK" check_gives pbx-b nagios 0 'OK - pbx: pbx-a serves.* \| nodes=3;;;0;3 faults=0'
say "$(< "$T/account.log")"

# --- The group's rights, and mistakes in the set-up.

check_gives pbx-b nobody 3 'UNKNOWN - permission denied.*replicator-monitor' || die "an account outside the group"
check_gives pbx-b nagios 3 'UNKNOWN - .*fax.toml does not exist' --config /etc/replicator/fax.toml || die "a wrong config"
check_gives pbx-b nagios 3 'UNKNOWN - .*--jsn' --jsn || die "a wrong option"
wait_for 10 "root's check without the socket" check_gives pbx-b root 0 'OK - pbx: pbx-a serves' --node pbx-b
for file in $config /etc/replicator/pbx.secret /run/replicator/pbx/{admin,nbd}.sock /var/lib/replicator/pbx/{meta,data.img}; do
    run pbx-b "test -e $file"
    ! as_account pbx-b nagios test -r "$file" -o -w "$file" || die "the group can use $file"
done
! as_account pbx-a nagios "$T/bin/replctl" demote --force || die "the group can demote"
run pbx-b "rm /run/replicator/pbx.monitor.sock"
wait_for 20 "the deleted socket returns" check_gives pbx-b nagios 0 OK
on pbx-b "replctl check --json" 2> /dev/null | /usr/bin/python3 -c '
import json, sys
all = json.load(sys.stdin)
assert all["node"] == "pbx-b" and any(item["subject"] == "peer" and item["result"] == "ok" for item in all["items"]), all
assert all["passed"] != any(item["result"] == "fail" for item in all["items"]), all' || die "check --json"
say "the group can run the check, and nothing else"

# --- Icinga, with the guide's objects.

icinga=$T/icinga
mkdir -p "$icinga"/{data,log,cache,spool,run/cmd,results}
{
    block icinga | sed "s|/usr/sbin/|$T/bin/|"
    cat << END
template Service "quick" default { check_interval = 2s; retry_interval = 2s }
object CheckCommand "up" { command = ["/bin/true"] }
object Host "pbx-b" { check_command = "up"; vars.replicator = true }
object CheckerComponent "checker" { }
object PerfdataWriter "results" {
  service_temp_path = "$icinga/service"
  service_perfdata_path = "$icinga/results/service"
  service_format_template = "\$service.state\$ \$service.output\$ | \$service.perfdata\$"
  host_temp_path = "$icinga/host"
  host_perfdata_path = "$icinga/spool/host"
  rotation_interval = 1s
}
END
} > "$icinga/icinga2.conf"
chown -R nagios: "$icinga"
(exec_on pbx-b icinga2 daemon -c "$icinga/icinga2.conf" -D "DataDir=$icinga/data" -D "LogDir=$icinga/log" -D "CacheDir=$icinga/cache" \
    -D "SpoolDir=$icinga/spool" -D "InitRunDir=$icinga/run" -D "ZonesDir=$icinga/none" > "$T/icinga.log" 2>&1 < /dev/null &)
latest_matches() { cat "$icinga"/results/* 2> /dev/null | tail -n 1 | tee "$T/icinga-result.log" | grep -qE "$1"; }
# icinga_shows PATTERN: waits for that state and output
icinga_shows() {
    wait_for 30 "Icinga shows $1" latest_matches "$1"
    say "Icinga: $(< "$T/icinga-result.log")"
}
icinga_shows '^OK REPLICATOR OK - pbx: pbx-a serves.* \| nodes=3'
count=$(icinga2 console --eval "\"$(sed 's/.* | //' "$T/icinga-result.log")\".split(\" \").map(parse_performance_data).filter(v => v.min == 0).len()" 2>&1)
[ "${count%.*}" = 4 ] || die "Icinga cannot parse the performance data: $count"

# --- Prometheus, with the printed jobs.

mkdir "$T/prometheus"
issue() { on pbx-a "cd $T/prometheus && replctl certs metrics acme" > "$T/printed" || die "certs metrics"; }
issue
set_metrics "$T/printed"
# pbx-c has had the port on loopback.
wait_for 30 "pbx-c restarts" try pbx-c "replctl restart"
wait_for 30 "the check works after a restart in place" check_gives pbx-c nagios 0 OK
{
    echo "global: {scrape_interval: 2s}"
    echo "rule_files: [$here/../../tools/packaging/monitoring/alerts.yml]"
    echo "scrape_configs:"
    sed -n '/^  - job_name/,$p' "$T/printed"
} > "$T/prometheus/prometheus.yml"
(exec_outside prometheus --config.file "$T/prometheus/prometheus.yml" --storage.tsdb.path "$T/prometheus/data" \
    --web.listen-address 127.0.0.1:9090 > "$T/prometheus.log" 2>&1 < /dev/null &)
fetch() { outside curl -s --noproxy '*' --max-time 20 "$@"; }
is_true() { fetch --data-urlencode "query=$1" http://127.0.0.1:9090/api/v1/query | tee "$T/query.log" | grep -q '"value"'; }
prometheus_shows() { wait_for 30 "Prometheus shows $1" is_true "$1"; }
prometheus_shows 'sum(up{job="repld",cluster="acme"}) == 3'
prometheus_shows 'repld_serving{node="pbx-a"} == 1'

# http_code CURL-ARGUMENT...
http_code() { fetch -o /dev/null -w '%{http_code}' --cacert "$T/prometheus/acme/ca.pem" "$@"; }
echo "Authorization: Bearer $(< "$T/prometheus/acme/token")" > "$T/header"
[ "$(http_code -H "@$T/header" https://10.0.0.2:9783/metrics)" = 200 ] || die "the token does not open the page"
[ "$(http_code https://10.0.0.2:9783/metrics)" = 401 ] || die "the page is open without the token"
[ "$(http_code -H "@$T/header" http://10.0.0.2:9783/metrics)" = 000 ] || die "the page is open without TLS"
rm "$T/prometheus/acme/token"
issue
prometheus_shows 'sum(up) == 0'
set_metrics "$T/printed"
prometheus_shows 'sum(up) == 3'
[ "$(http_code -H "@$T/header" https://10.0.0.2:9783/metrics)" = 401 ] || die "the replaced token still works"
say "Prometheus scrapes three hosts with TLS, also after a change of the token"

# --- A failover, the host's return, and an outage.

end_host pbx-a
icinga_shows '^WARNING REPLICATOR WARNING - pbx \[.* on pbx-a.*\]: pbx-[bc] serves.* \| nodes=2'
prometheus_shows 'sum(up) == 2 and sum(repld_serving{node!="pbx-a"}) == 1'
boot_monitored_host pbx-a
start_node pbx-a
icinga_shows '^OK REPLICATOR OK - pbx: pbx-[bc] serves.* \| nodes=3'
prometheus_shows 'sum(repld_cluster_health{health="ok"}) == 3'
wait_for 30 "the service moves to pbx-b" try pbx-b "replctl move pbx-b"
end_host pbx-a
end_host pbx-c
icinga_shows '^CRITICAL REPLICATOR CRITICAL - pbx .* \| nodes=1'

wait_for 10 "a warning of repld" has_logged repld 4 ' WARN '
wait_for 10 "a warning of auto-failover" has_logged failover 4 'stopping the service'
has_logged repld 6 ' INFO ready' || die "an ordinary line is not info"
! has_logged repld 6 ' (WARN|ERROR) ' || die "a warning or an error is info"
! grep '^<[0-9]>' "$T"/pbx-[ac]-*.log || die "a log file has the journal's prefixes"
say "the journal has the priorities"
