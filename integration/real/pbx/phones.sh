#!/bin/bash
# Tests tools/manager/pbx/phones on a real PostgreSQL. Each phone must be one row, even with control
# characters in its name. A failed query must be an error, not an empty list.
#
#   integration/real/pbx/phones.sh
. "$(dirname "$0")/../lib.sh"
postgres=$(printf '%s\n' /usr/lib/postgresql/*/bin | tail -n 1)
need_root
need psql setpriv unshare "$postgres/initdb"
id kamailio > /dev/null 2>&1 || skip "no user kamailio"
# The script uses the standard socket folder, so the test needs a private one.
[ -n "${OWN_MOUNTS:-}" ] || OWN_MOUNTS=1 exec unshare --mount --propagation private "$0"
scratch
mount -t tmpfs tmpfs /run || die "no private /run"
install -d -o kamailio /run/postgresql "$T/db"
phones=$here/../../tools/manager/pbx/phones
cd /

list=$("$phones") || die "fails on a host without the database"
[ -z "$list" ] || die "a host without the database has phones: $list"

as_kamailio=(setpriv --reuid kamailio --regid kamailio --init-groups)
"${as_kamailio[@]}" $postgres/initdb --no-sync -A trust -D "$T/db" > "$T/initdb.log" 2>&1 || die initdb
"${as_kamailio[@]}" $postgres/postgres -F -D "$T/db" -h '' -k /run/postgresql > "$T/postgres.log" 2>&1 &
at_end "kill -QUIT $!; wait $!"
sql() { psql -Xq -h /run/postgresql -U kamailio "$1" -c "$2" 2>> "$T/psql.log"; }
wait_for 20 PostgreSQL sql postgres "create database kamailio"

"$phones" > /dev/null 2>&1 && die "a failed query is reported as an empty list"

sql kamailio "create table location (username text, contact text, user_agent text, expires timestamp);
    insert into location values ('100', 'sip:100@192.0.2.1', E'Desk\\r\\n\\tphone\\n999\\tforged', '2030-01-01')" || die "no table"
list=$("$phones") || die "the query failed"
[ "$list" = $'Phone\tContact\tDevice\tExpires\n100\tsip:100@192.0.2.1\tDesk phone 999 forged\t2030-01-01 00:00:00' ] || die "wrong list: $list"
say "each phone is one row, and a failed query is an error"
