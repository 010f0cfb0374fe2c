# shellcheck shell=bash disable=SC2154
# Redis moves only on request. PostgreSQL runs in the places of its own packages for RHEL.
spoils_site
version=$(postgresql_version)
offer_package redis-server pbx-a pbx-b
both "dpkg -i redis-server/*.deb > /dev/null && systemctl enable --now redis-server"
cat > "$T/postgresql-$version.service" << END
[Service]
Type=notify
User=postgres
Environment=PGDATA=/opt/pgdata
ExecStart=/usr/pgsql-$version/bin/postgres -D \${PGDATA}
KillMode=mixed
KillSignal=SIGINT
[Install]
WantedBy=multi-user.target
END
for n in pbx-a pbx-b; do put $n $units -m644 "$T/postgresql-$version.service"; done
both "rm -r /etc/postgresql/$version /etc/init.d/postgresql $units/postgresql{,@}.service && ln -s lib/postgresql/$version /usr/pgsql-$version &&
    install -d -m700 -o postgres -g postgres /var/lib/pgsql /opt/pgdata && systemctl daemon-reload"
postgres="cd / && runuser -u postgres --"
run pbx-a "$postgres /usr/pgsql-$version/bin/initdb /opt/pgdata && systemctl enable --now postgresql-$version"

plans "" 'units = ["postgresql-'"$version"'.service", "asterisk.service"]' '"/opt/pgdata",' 'Redis stays on each host'
run pbx-a "! grep /var/lib/redis plan"
plans "--unit redis" 'units = ["postgresql-'"$version"'.service", "redis-server.service", "asterisk.service"]' '"/var/lib/redis",'
run pbx-a "grep 'Redis can lose acknowledged data' plan"
protect_both "--unit redis"
run pbx-a "$protect --unit redis"

run pbx-a "systemctl kill -s STOP redis-server postgresql-$version"
for unit in redis-server "postgresql-$version"; do
    wait_for 90 "the verdict names $unit" says pbx-a "pbx is degraded*the database $unit.service does not answer"
done
run pbx-a "systemctl kill -s CONT redis-server postgresql-$version"
serves pbx-a

# The advice of check turns the package's settings into safe ones.
run pbx-a "$postgres psql -c 'alter system set synchronous_commit = off' -c 'select pg_reload_conf()'"
run pbx-a "replctl check > said; grep 'Redis can lose.*appendonly yes' said && grep 'PostgreSQL.* can lose.*synchronous_commit = on' said"
run pbx-a "redis-cli config set appendonly yes appendfsync always &&
    $postgres psql -c 'alter system set synchronous_commit = on' -c 'select pg_reload_conf()'"
both "printf '%s\n' 'appendonly yes' 'appendfsync always' >> /etc/redis/redis.conf"
run pbx-a "replctl check > said; ! grep 'can lose acknowledged' said"
wait_for 30 "Redis has written its log" on pbx-a "redis-cli info | grep aof_rewrite_in_progress:0 > /dev/null"
serves pbx-a

run pbx-a "redis-cli set phone 101 && $postgres psql -c 'create table cdr as select 102'"
fail_over
run pbx-b "redis-cli get phone | grep -x 101 && $postgres psql -Atc 'table cdr' | grep -x 102"
