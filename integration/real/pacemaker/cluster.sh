#!/bin/bash
# Runs a PBX-like stack on three hosts with Corosync and Pacemaker, in namespaces, configured as in
# docs/guides/pacemaker.md. The stack is the attached device, a file system, PostgreSQL, a virtual
# IP and a recorder. The recorder also writes logs and reads prompts.
#
# Two outside clients use only the virtual IP: one commits numbered rows, and one appends to
# recordings. The script causes one fault after another. After each fault, all acknowledged data
# must exist and the cluster must recover unaided. Each outage is measured and split into steps.
# In the end the volumes are rewound, as docs/guides/undo.md says.
#
#   integration/real/pacemaker/cluster.sh [OPTION...]     by default, each fault of a short list once
#
#   --faults N [--seed S]   N random faults of all kinds
#   --only "NAME..."        these faults, in this order
#   --witness               two data hosts, and a witness as the third host
#   --hold FILE             no faults: keeps the cluster up for inspection until FILE exists
#   --compare N             the median time from a power cut to a writable volume, over N cuts,
#                           compared with a no-op resource that has an address and a power fence
. "$(dirname "$0")/../lib.sh"
. "$here/cluster-page.sh"
. "$here/cluster-hosts.sh"
. "$here/cluster-install.sh"
. "$here/cluster-faults.sh"
. "$here/pacemaker/cluster-compare.sh"

all_faults=(power power-of-dc cable partition replication freeze repld slow-repld corosync controld move others-off others-off-long all-off flapping catch-up upgrade slow-start)
short_list=(cable power partition freeze repld others-off catch-up)
faults=() hold='' compare=0 count=0 seed=${TEST_SEED:-$((RANDOM * 32768 + RANDOM))}
witness=
while [ $# -gt 0 ]; do
    case $1 in
        --witness)
            witness=${names[2]}
            shift
            continue
            ;;
        --faults) count=$2 ;;
        --seed) seed=$2 ;;
        --only) read -ra faults <<< "$2" ;;
        --hold) hold=$2 ;;
        --compare) compare=$2 ;;
        *) echo "usage: cluster.sh [--witness] [--faults N [--seed S] | --only \"NAME...\" | --hold FILE | --compare N]" >&2; exit 2 ;;
    esac
    shift 2
done
RANDOM=$((seed % 32768))
data_hosts=("${names[@]}")
if [ -n "$witness" ]; then
    data_hosts=("${names[@]:0:2}")
    # Replace the fault catch-up: a host that is behind cannot serve when the only other copy is
    # lost.
    all_faults=("${all_faults[@]/catch-up/power}") short_list=("${short_list[@]/catch-up/move}")
fi
if [ ${#faults[@]} = 0 ]; then
    faults=("${short_list[@]}")
    if [ "$count" -gt 0 ]; then
        faults=()
        while [ ${#faults[@]} -lt "$count" ]; do faults+=("${all_faults[RANDOM % ${#all_faults[@]}]}"); done
    fi
fi

need_root
need corosync pacemakerd crm crm_mon crm_resource cibadmin crm_verify crm_standby crmadmin nbdfuse losetup fusermount3 mkfs.ext4 \
    arping xmllint pcs
[ -e /dev/fuse ] || skip "no /dev/fuse"
[ -x /usr/lib/ocf/resource.d/heartbeat/pgsql ] || skip "no resource agents (package resource-agents)"
pgbin=$(ls -d /usr/lib/postgresql/*/bin 2> /dev/null | sort -V | tail -n 1)
[ -n "$pgbin" ] || skip "no PostgreSQL server"
/usr/bin/python3 -c 'import psycopg2, nbd' 2> /dev/null || skip "no psycopg2 or nbd for Python"
scratch
# The user postgres needs access to this directory.
chmod 755 "$T"
vip=192.168.1.100 port=5000
python() { /usr/bin/python3 "$here/cluster.py" "$@"; }

network

for n in "${names[@]}"; do node_keys[$n]="spare_addresses = [\"$phones.${number_of[$n]}:7789\"]"; done
[ -z "$witness" ] || node_keys[$witness]+=$'\nrole = "witness"'
{
    DATA_DIR=$T/%n/data print_config 64MiB data=640MiB probe=4MiB
    printf '\n[undo]\nsize = "256MiB"\n'
    # The disk timeout is long because all nodes share one disk with other tests.
    printf '\n[policy]\nmemory = "96MiB"\ndisk_timeout_ms = 30000\n\n[tls]\ninsecure = true\n'
} > "$T/pbx.toml"
lay_out
[ "$compare" = 0 ] || make_power_fence
configure_corosync

# here_as: a filter that adapts the guide's text to this test. A link to a loop device replaces
# /dev/nbd0, and the recorder replaces Asterisk.
recorder="anything params binfile=/usr/bin/python3 cmdline_options=\"$here/cluster.py serve /srv/pbx 0.0.0.0 $port\" pidfile=/run/recorder.pid"
here_as() { sed "s|/dev/nbd0|/run/host/disk|g; s|systemd:asterisk|$recorder|; s| asterisk | pbx |"; }
{
    # These hosts have no systemd, and run reset-when-fenced themselves.
    { guide_without reset cl_reset g_pbx && reference_block crm postgresql; } | here_as
    [ -z "$witness" ] || for id in ms_repl g_pbx; do echo "location no_$id $id resource-discovery=never -inf: $witness"; done
    echo 'alert trace "/usr/sbin/cluster-alert"'
    echo 'primitive slow Delay params startdelay=75 stopdelay=0 mondelay=0 meta target-role=Stopped op start timeout=120s'
    [ "$compare" = 0 ] || compared_resources
} > "$T/cluster.crm"

say "three hosts boot; seed $seed"
at_end "all_off"
for n in "${names[@]}"; do
    build_host "$n"
    power_on "$n"
done
first=${names[0]}
for n in "${names[@]}"; do wait_for 30 "$n answers" enter "$n" replctl --config "$T/pbx.toml" status > /dev/null 2>&1; done
say "the disk is promoted for the first time, and gets its file system and database"
{
    block sh first | here_as
    reference_block sh postgresql
    cat << END
mkdir /srv/pbx/prompts
/usr/bin/python3 $here/cluster.py prompts /srv/pbx/prompts
echo 'host all all $phones.0/24 trust' >> /srv/pbx/postgresql/pg_hba.conf
printf '%s\n' 'shared_buffers = 32MB' 'max_wal_size = 48MB' 'checkpoint_timeout = 30s' 'max_connections = 200' >> /srv/pbx/postgresql/postgresql.conf
install -o postgres /dev/null /srv/pbx/log/postgresql.log
runuser -u postgres -- pg_ctl -D /srv/pbx/postgresql -l /srv/pbx/log/postgresql.log -w start
runuser -u postgres -- psql -qc 'create table calls (n bigint primary key, note text)'
runuser -u postgres -- pg_ctl -D /srv/pbx/postgresql -w stop
# pg_ctl returns a moment before the last process has ended, which keeps the file system busy.
timeout 60 sh -c 'while fuser -sm /srv/pbx; do sleep 0.1; done'
END
    block sh last | here_as
} > "$T/first"
enter "$first" env PATH="/usr/local/bin:$PATH" sh -ex "$T/first" > "$T/first.log" 2>&1 || die "the file system and the database"
made "$T/cib.xml" "$T/cluster.crm"
join_cluster "$T/cib.xml"

touch "$T/rows" "$T/recordings"
exec_outside /usr/bin/python3 "$here/cluster.py" rows $vip "$T/rows" > "$T/rows.log" 2>&1 &
writers=($!)
at_end "kill $!"
exec_outside /usr/bin/python3 "$here/cluster.py" recordings $vip $port "$T/recordings" > "$T/recordings.log" 2>&1 &
writers+=($!)
at_end "kill $!"
wait_for 180 "all hosts are in the cluster, and serve" settled
say "rows and recordings are answered by $(active)"
enter "$first" crm_verify -L -V || die "the cluster's configuration"

if [ -n "$hold" ]; then
    for n in "${names[@]}"; do echo "$n: nsenter -t $(cat "$T/$n/init") -m -u -i -n -p"; done
    echo "outside: nsenter -t $(< "$T/switch") -n"
    until [ -e "$hold" ]; do revive; sleep 0.5; done
    exit
fi

if [ "$compare" != 0 ]; then
    compare "$compare"
    exit
fi

for fault in "${faults[@]}"; do under "$fault"; done

primary=$(active) fault="the mark"
on_primary() { enter "$primary" replctl --config "$T/pbx.toml" "$@"; }
mkdir "$T/marked" && cp "$T"/rows "$T"/recordings* "$T/marked" || die "no copy of the answered writes"
on_primary mark "before the mistake" || die "no mark"
goes_on
kill "${writers[@]}"
enter "$primary" runuser -u postgres -- "$pgbin/psql" -qc 'drop table calls' || die "drop table"
on_primary rewind --yes --to "before the mistake" 2> "$T/said" && die "a rewind under the running group"
grep -q "crm resource stop GROUP" "$T/said" || die "the refusal does not name the way: $(cat "$T/said")"
enter "$primary" timeout 150 crm --wait resource stop g_pbx || die "the group does not stop"
on_primary rewind --yes --to "before the mistake" || die "rewind"
enter "$primary" timeout 150 crm resource start g_pbx || die "the group does not start"
wait_for 150 "after the rewind the hosts are whole again" settled
# Pacemaker counts the recorder as started before it listens.
recorder_listens() { outside timeout 5 bash -c ": < /dev/tcp/$vip/$port" 2> /dev/null; }
wait_for 60 "the recorder listens" recorder_listens
outside /usr/bin/python3 "$here/cluster.py" check $vip $port "$T"/marked/{rows,recordings} > "$T/check" 2>&1 || die "after the rewind: $(cat "$T/check")"
say "a rewind has brought the dropped table back; $(cat "$T/check")"

say "everything is stopped"
for n in "${names[@]}"; do enter "$n" crm_standby -N "$n" -v on || die "standby of $n"; done
nobody_serves() { ! active > /dev/null && [ "$(for n in "${data_hosts[@]}"; do status_json "$n"; done | grep -o '"committed": *[0-9]*' | sort -u | wc -l)" = 1 ]; }
wait_for 60 "nobody serves, and all know what is committed" nobody_serves
for n in "${names[@]}"; do
    touch "$T/$n/host/halt"
    enter "$n" pkill -TERM -x repld
    wait_for 30 "repld of $n has stopped" test -e "$T/$n/host/halted"
done
for n in "${data_hosts[@]:1}"; do
    for volume in data probe; do cmp "$T/$first/data/$volume.img" "$T/$n/data/$volume.img" || die "the stores differ"; done
done
python epochs "$T"/*/host/events || die "two Primaries in an epoch"
! cat "$T"/*/host/wrong 2> /dev/null || die "prompts were read wrongly"
say "the outages, from answer to answer as the client that commits rows sees them; $resets hosts reset themselves:"
python summary "$T/outages"
