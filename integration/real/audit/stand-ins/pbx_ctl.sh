#!/bin/sh
# A stand-in for the script of PortSIP PBX 22, with the same calls to Docker.
#
#   pbx_ctl.sh run IMAGE | upgrade IMAGE
#
# The migration waits while the data directory has the file "hold", and fails if it has "fail".
set -e
image=$2 main=docker-compose-portsip-pbx.yml init=docker-compose-portsip-pbx-init.yml
mkdir -p pbx /var/lib/portsip/pbx /var/lib/portsip/postgresql
cd pbx

# service NAME VOLUME COMMAND
service() {
    cat << END
  $1:
    image: $image
    container_name: portsip.$1
    command: [busybox, sh, -c, '$3']
    network_mode: host
    volumes: ["$2:/data"]
END
    [ "$1" = initdt ] || echo "    restart: unless-stopped"
    [ "$1" = database ] || echo "    depends_on: { database: { condition: service_healthy } }"
}
database() {
    cat << END
volumes:
  pbx-db: { driver_opts: { type: none, o: bind, device: /var/lib/portsip/postgresql } }
  pbx-data: { driver_opts: { type: none, o: bind, device: /var/lib/portsip/pbx } }
services:
END
    service database pbx-db 'trap "echo stop >> /data/runs; exit" TERM; echo start >> /data/runs; sleep 9999 & wait'
    echo '    healthcheck: { test: [CMD, busybox, "true"], interval: 3s }'
}

[ "$1" = run ] || docker compose -f $main down -v
sysctl net.ipv4.ip_unprivileged_port_start=0
firewall-cmd --permanent --add-service=portsip-pbx
echo "PBX_IMG=$image" > .configure_pbx
docker image pull "$image"
docker image inspect --format '{{json .Config.Labels}}' "$image"

{ database; service initdt pbx-data 'trap exit TERM; sleep 9999 & wait'; } > $init
docker compose -f $init down -v
docker compose -f $init up -d --wait
code=0
docker compose -f $init exec initdt busybox sh -c \
    'cd /data; touch migrates; while [ -e hold ]; do sleep 1; done; rm migrates; [ ! -e fail ] && cp /version .' || code=$?
docker compose -f $init down -v
[ $code = 0 ]

{
    database
    service callmanager pbx-data 'httpd -f -p 7000 -h /'
    # Each of these ignores SIGTERM, and so takes 10 s to stop.
    for n in 1 2 3 4 5 6; do service "media$n" pbx-data 'sleep 9999'; done
} > $main
docker compose -f $main up -d
[ "$1" = run ] || docker image prune -a --filter label=product=PBX -f
