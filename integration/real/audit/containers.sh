#!/bin/bash
# Protects a project of real Docker Compose with MariaDB and Asterisk, and a container of Podman.
# Every committed row must survive each event, and another container must keep running.
#
#   containers.sh [--list | NAME...]   the situations in containers/, or only the named ones
# shellcheck disable=SC2154
. "$(dirname "$0")/../lib.sh"
. "$here/audit/audit-site.sh"
. "$here/situations.sh"

compose="docker-compose -f pbx/compose.yaml"
plain="--pull never --network host -v /usr:/usr:ro"
idle="localhost/empty /bin/sh -c 'trap exit TERM; sleep infinity & wait'"

sql() { on "$1" "docker exec db mariadb -S /tmp/db -N -e '$2'" 2>> "$T/commands.log"; }
# adds_row HOST: checks that all earlier rows are there, in the database and in Podman's volume
adds_row() {
    local rows=$(($(< "$T/rows") + 1))
    wait_for 60 "the database answers on $1" sql "$1" "do 1"
    echo $rows > "$T/rows"
    [ "$(sql "$1" "insert into d.t values ($rows); select count(*) from d.t")" = $rows ] || die "$1 lacks rows"
    run "$1" "podman exec notes sh -c 'echo >> /notes/all && sync /notes/all && wc -l < /notes/all' | grep -x $rows"
}
runs_only_other() { [ "$(on "$1" "docker ps --format '{{.Names}}'; podman ps -q")" = other ]; }
others() { local n; for n in pbx-a pbx-b; do on $n "docker inspect -f '{{.State.Pid}}' other"; done; }
# A situation that boots a host calls this, because the other container then has a new process.
note_others() { others > "$T/others"; }

start_containers() {
    local n
    both "mkdir -p /etc/docker /var/lib/phone && echo '{\"storage-driver\": \"vfs\", \"live-restore\": true}' > /etc/docker/daemon.json"
    both "printf '[storage]\ndriver = \"vfs\"\nrunroot = \"/run/containers/storage\"\ngraphroot = \"/var/lib/containers/storage\"\n' > /etc/containers/storage.conf"
    both "mkdir -p image/{etc/alternatives,var/{run,log,spool}/asterisk} && mkdir -m 1777 image/tmp && cp -a --parents /{bin,sbin,lib*} /etc/{passwd,group,alternatives/my.cnf} image/"
    # The times of the files count in an image of Podman. They must not count in one of Docker.
    both "tar -C image --sort=name --mtime=@0 -cf image.tar . && podman import image.tar localhost/empty"
    run pbx-b "tar -C image --sort=name --mtime=@1 -cf image.tar ."
    both "systemctl enable --now docker"
    both "docker import image.tar localhost/empty && docker import image.tar localhost/phone"
    for n in pbx-a pbx-b; do put $n /root/pbx -m644 "$here/audit/compose.yaml"; done
    both "docker run -d --name other --restart always $plain $idle"
    both "podman run -d --name notes --pids-limit=0 --ulimit nofile=1024 --ulimit nproc=1024 -v notes:/notes $plain $idle"
    run pbx-a "$compose up --no-start && cp -a $mariadb_data/. /var/lib/docker/volumes/pbx_rows/_data && $compose start"
    wait_for 60 "the database answers" sql pbx-a "create database d; create table d.t (n int)"
    wait_for 60 "Asterisk answers" answers_sip 192.0.2.11
    echo 0 > "$T/rows"
    adds_row pbx-a
    note_others
}

set_up() {
    set_up_site asterisk mariadb postgresql
    start_containers
    # With a local file, each container gets its own unit. compose.sh tests the unit of a project.
    run pbx-a "replctl protect --yes --address $address/24 --container notes --local /root/pbx/compose.yaml"
    refused pbx-b "the container db does not exist" "replctl protect --yes"
    run pbx-b "docker create --name db -v /var/lib/typo:/data $plain $idle"
    refused pbx-b "db has /var/lib/typo mounted" "replctl protect --yes"
    run pbx-b "docker rm db && $compose up --no-start && replctl protect --yes"
    serves pbx-a
    is_clean pbx-a
    adds_row pbx-a
    say "protect recognises the project, and refuses a standby with other containers"
}

settle() {
    find_roles
    [ "$(others)" = "$(< "$T/others")" ] || die "the other container was restarted"
}

run_situations "$@"
