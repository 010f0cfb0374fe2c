#!/bin/bash
# Tests the shipped kamailio.cfg with PostgreSQL and scripted phones (sip.py): the contents of call
# records, and which requests are relayed. It needs no cluster, and runs in its own network
# namespace.

if [ -z "${OWN_NETWORK:-}" ] && unshare --net true 2> /dev/null; then OWN_NETWORK=1 exec unshare --net "$0" "$@"; fi
. "$(dirname "$0")/../lib.sh"

pbx=$(realpath "$here/../../tools/manager/pbx")
pgbin=$(printf '%s\n' /usr/lib/postgresql/*/bin | sort -V | tail -n 1)
tables=/usr/share/kamailio/postgres
need_root
[ -n "${OWN_NETWORK:-}" ] || skip "no network namespaces"
command -v kamailio > /dev/null && [ -d $tables ] || skip "no Kamailio with its PostgreSQL module"
[ -x "$pgbin/initdb" ] || skip "no PostgreSQL"
scratch
ip link set lo up || die "no loopback interface"

as_postgres() { (cd / && setpriv --reuid postgres --regid postgres --init-groups "$@"); }
install -d -o postgres "$T/db"
export PGHOST=$T/db PATH=$pgbin:$PATH
as_postgres initdb -D "$T/db/data" --no-sync --auth=trust -E UTF8 --locale=C --wal-segsize=1 > /dev/null || die "initdb"
as_postgres pg_ctl -s -w -D "$T/db/data" -l "$T/db/log" -o "-c listen_addresses= -c fsync=off -k $T/db" start || die "PostgreSQL does not start"
at_end "as_postgres pg_ctl -s -D $T/db/data -m immediate stop"
psql -Xq -U postgres -c 'create user kamailio' -c 'create database kamailio owner kamailio' || die "no database"
{
    cat $tables/{standard,usrloc,dialog,acc,auth_db}-create.sql
    grep -o 'alter table [^;]*;' "$pbx/setup"
    echo "insert into subscriber (username, domain, ha1) select name, 'pbx.example', md5(name || ':pbx.example:secret')
        from unnest(array['alice', 'bob', 'carol']) as name;"
} | psql -Xq -v ON_ERROR_STOP=1 -U kamailio kamailio || die "no tables"

printf '#!KAMAILIO\nlisten=udp:127.0.0.1:5060\ninclude_file "%s"\n' "${KAMAILIO_CONFIG:-$pbx/kamailio.cfg}" > "$T/kamailio.cfg"
/usr/bin/python3 "$here/pbx/sip.py" "$T" || die "Kamailio does not behave as docs/guides/pbx.md says"
say "call records are right, and only requests of known calls are relayed"
