#!/bin/bash
# Protects a project of real Docker Compose with MariaDB and Asterisk, and a container of Podman.
# Every committed row must survive each event, and another container must keep running.
# shellcheck disable=SC2154
. "$(dirname "$0")/../lib.sh"
. "$here/audit/audit-site.sh"
set_up_site asterisk mariadb postgresql postgresql@15-main

both "mkdir -p /etc/docker /var/lib/phone && echo '{\"storage-driver\": \"vfs\", \"live-restore\": true}' > /etc/docker/daemon.json"
both "printf '[storage]\ndriver = \"vfs\"\nrunroot = \"/run/containers/storage\"\ngraphroot = \"/var/lib/containers/storage\"\n' > /etc/containers/storage.conf"
both "mkdir -p image/{etc/alternatives,var/{run,log,spool}/asterisk} && mkdir -m 1777 image/tmp && cp -a --parents /{bin,sbin,lib*} /etc/{passwd,group,alternatives/my.cnf} image/"
both "systemctl enable --now docker && tar -C image -cf image.tar . && podman import image.tar localhost/empty"
both "docker import image.tar localhost/empty && docker import image.tar localhost/phone"
for n in pbx-a pbx-b; do put $n /root/pbx -m644 "$here/audit/compose.yaml"; done
compose="docker-compose -f pbx/compose.yaml"
plain="--pull never --network host -v /usr:/usr:ro"
idle="localhost/empty /bin/sh -c 'trap exit TERM; sleep infinity & wait'"
both "docker run -d --name other --restart always $plain $idle"
both "podman run -d --name notes --pids-limit=0 --ulimit nofile=1024 --ulimit nproc=1024 -v notes:/notes $plain $idle"
run pbx-a "$compose up --no-start && cp -a /var/lib/mysql/. /var/lib/docker/volumes/pbx_rows/_data && $compose start"

sql() { on "$1" "docker exec db mariadb -S /tmp/db -N -e '$2'" 2>> "$T/commands.log"; }
rows=0
# adds_row HOST: checks that all earlier rows are there, in the database and in Podman's volume
adds_row() {
    wait_for 60 "the database answers on $1" sql "$1" "do 1"
    rows=$((rows + 1))
    [ "$(sql "$1" "insert into d.t values ($rows); select count(*) from d.t")" = $rows ] || die "$1 lacks rows"
    run "$1" "podman exec notes sh -c 'echo >> /notes/all && sync /notes/all && wc -l < /notes/all' | grep -x $rows"
}
runs_only_other() { [ "$(on "$1" "docker ps --format '{{.Names}}'; podman ps -q")" = other ]; }
others() { for n in pbx-a pbx-b; do on $n "docker inspect -f '{{.State.Pid}}' other"; done; }
wait_for 60 "the database answers" sql pbx-a "create database d; create table d.t (n int)"
wait_for 60 "Asterisk answers" answers_sip 192.0.2.11
adds_row pbx-a
before=$(others)

run pbx-a "replctl protect --yes --address $address/24 --container notes"
refused pbx-b "the container db does not exist" "replctl protect --yes"
run pbx-b "docker create --name db -v /var/lib/typo:/data $plain $idle"
refused pbx-b "db has /var/lib/typo mounted" "replctl protect --yes"
run pbx-b "docker rm db && $compose up --no-start && replctl protect --yes"
serves pbx-a
is_clean pbx-a
adds_row pbx-a
move_to pbx-b
adds_row pbx-b
outside timeout 20 bash -c "head -c 1 < /dev/tcp/$address/3306" > /dev/null || die "the published port does not answer"
runs_only_other pbx-a || die "a container runs on the standby"
say "protect recognises the project, and a move takes it along"

run pbx-a "$compose up -d --force-recreate --no-deps sip"
wait_for 60 "the standby stops the container" runs_only_other pbx-a
run pbx-a "docker run -d --name late -v /var/lib/phone:/data $plain $idle"
finds pbx-a "the container late uses this host"
run pbx-a "$(grep -o -m 1 'docker stop [a-z]*' "$T/status.log") && docker rename sip away"
wait_for 60 "the standby is unfit" says pbx-b "the container sip does not exist"
run pbx-a "docker rename away sip && docker rmi -f localhost/phone"
wait_for 60 "the standby is unfit" says pbx-b "lacks its image localhost/phone"
run pbx-a "$compose down && docker import image.tar localhost/phone && $compose up --no-start && systemctl stop docker.socket docker"
finds pbx-a "docker does not run"
run pbx-a "$(grep -o -m 1 'systemctl .* docker' "$T/status.log")"
run pbx-b "docker restart sip && pid=\$(pidof mariadbd) && systemctl restart docker && [ \$(pidof mariadbd) = \$pid ]"
serves pbx-b
say "the standby stops a container of the service, and reports a new one, a missing one and a missing image"

is_silenced_and_continues pbx-b
adds_row pbx-b
is_killed_after_cut pbx-b pbx-a
wait_for 60 "all containers of the old host end" runs_only_other pbx-b
adds_row pbx-a
[ "$(others)" = "$before" ] || die "the other container was restarted"
say "the containers are silenced and killed with the service"

power_off pbx-a
wait_for 120 "pbx-b takes over" says pbx-b "pbx-b serves"
wait_for 60 "all containers run" on pbx-b "systemctl -q is-active replicator-podman@notes"
adds_row pbx-b
power_on pbx-a
runs_only_other pbx-a || die "a container has started at boot"
serves pbx-b
run pbx-a "systemctl poweroff --no-block"
wait_for 120 "pbx-a shuts down" is_empty pbx-a
power_off pbx-a
run pbx-b "systemctl stop replicator-guard@pbx"
reboot_machine pbx-b
power_on pbx-a
serves pbx-b
adds_row pbx-b
move_to pbx-a
adds_row pbx-a
say "no row is lost in a power cut, or in a reboot of both hosts"

for n in pbx-b pbx-a; do run $n "replctl protect --yes --undo"; done
adds_row pbx-a
run pbx-a "docker inspect -f '{{.HostConfig.RestartPolicy.Name}}' db sip | xargs | grep -x 'always unless-stopped'"
runs_only_other pbx-b || die "a container runs on old files"
say "all cases have passed"
