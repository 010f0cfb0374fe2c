#!/bin/bash
# Takes a Compose project through its ordinary upkeep, done only on the active host. After each step,
# the other host must run the same project, with every acknowledged note.
#
#   [COMPOSE=2] compose.sh [--list | NAME...]   the situations in compose/, or only the named ones
#
# The default is Debian's Compose, which is version 1 on Debian 12. COMPOSE=2 needs micromamba.
# shellcheck disable=SC2154
. "$(dirname "$0")/../lib.sh"
. "$here/audit/audit-site.sh"
. "$here/situations.sh"

compose="cd /opt/pbx && docker-compose"
project=/opt/pbx/docker-compose.yml

# image HOST TAG VERSION: builds a web server that stores notes, and prints them with its settings
image() {
    mkdir -p "$T"/image/{bin,www/cgi-bin}
    cp "$debian/usr/bin/busybox" "$T/image/bin/" && ln -sf busybox "$T/image/bin/sh"
    cat > "$T/image/serve" << 'END'
#!/bin/sh
trap "exit 0" TERM
busybox httpd -f -p $1 -h /www & wait $!
END
    sed "s/VERSION/$3/" > "$T/image/www/cgi-bin/note" << 'END'
#!/bin/sh
[ -z "$QUERY_STRING" ] || echo "$QUERY_STRING" | busybox dd of=/data/notes oflag=append conv=notrunc,fsync || exit
printf 'Content-Type: text/plain\r\n\r\n'
echo version=VERSION trunk=$TRUNK $(busybox cat /settings /data/notes)
END
    chmod +x "$T"/image/{serve,www/cgi-bin/note}
    run "$1" "docker import - localhost/phone:$2" < <(tar -C "$T/image" -c .)
}

# note PORT [WORD]
note() { outside curl -q -sf --noproxy '*' -m 10 "http://$address:$1/cgi-bin/note?${2:-}"; }
has() { note "$1" | tee "$T/note.log" | grep -qw -- "$2"; }
await_note() { wait_for 30 "port $1 shows $2" has "$@"; }
stores() { await_note "$1" version && note "$@" | grep -qw "$2" || die "port $1 does not store $2"; }
sets() { run "$active" "sed -i 's/^$1=.*/$1=$2/' /opt/pbx/.env"; }
# The services are the last part of the file.
adds_service() { run "$active" "cat >> $project && $compose up -d"; }
runs() { [ "$(on "$1" "docker ps --format '{{.Names}}' | sort | xargs")" = "$2" ]; }
pid_of() { on "$active" "docker inspect -f '{{.State.Pid}}' $1"; }
moves() { move_to "$standby" && find_roles; }

# mends TEXT: waits for a finding, and runs the commands of the verdict
mends() {
    local host command
    warns "$1"
    while read -r host command; do run "$host" "$command" < /dev/null; done < <(
        on "$active" "replctl status --all --json" | python3 -c '
import json, sys
steps = {}
json.load(sys.stdin, object_hook=lambda o: o.get("command") and not o.get("loses") and steps.setdefault((o["host"], o["command"])))
for step in steps: print(*step)')
    serves "$active"
}

set_up() {
    need curl
    set_up_hosts asterisk mariadb postgresql
    set_up_ssh pbx-a pbx-b
    [ "${COMPOSE:-1}" = 1 ] || install_compose_2
    both "rm /usr/bin/podman && mkdir -p /etc/docker && echo '{\"storage-driver\": \"vfs\"}' > /etc/docker/daemon.json"
    both "systemctl enable --now docker"
    image pbx-a 1 1
    run pbx-a "mkdir -p /opt/pbx /var/lib/phone && printf 'TAG=1\nTRUNK=old\n' > /opt/pbx/.env && cat > $project" << 'END'
version: "3.9"
volumes:
  rows:
  state: { driver_opts: { type: none, o: bind, device: /var/lib/phone } }
networks:
  inner:
    ipam: { config: [subnet: 172.30.0.0/24] }
services:
  store:
    image: localhost/phone:${TAG}
    container_name: store
    command: /serve 7001
    ports: ["7001:7001"]
    networks: { default: {}, inner: { ipv4_address: 172.30.0.9, aliases: [rows] } }
    restart: always
    volumes: ["rows:/data"]
  front:
    image: localhost/phone:${TAG}
    container_name: front
    command: /serve 7000
    depends_on: [store]
    environment: ["TRUNK=${TRUNK}"]
    network_mode: host
    restart: unless-stopped
    volumes: ["state:/data"]
END
    run pbx-a "$compose up -d && replctl protect --yes --address $address/24 --container pbx --probe tcp:$address:7000"
    # The standby gets only its own build of the image.
    image pbx-b 1 1
    run pbx-b "replctl protect --yes"
    stores 7000 first
    stores 7001 first
}

settle() {
    find_roles
    await_note 7000 first
    await_note 7001 first
    runs "$standby" "" || die "a container runs on the standby"
}

run_situations "$@"
