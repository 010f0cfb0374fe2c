# shellcheck shell=bash disable=SC2154,SC2034
# A revert gives the restart policies back, also to containers that a move has created.
spoils_site
run "$active" "$compose up -d --force-recreate"
moves
for n in "$standby" "$active"; do run "$n" "replctl protect --yes --revert"; done
address=192.0.2.1${number_of[$active]}
await_note 7000 first
await_note 7001 first
run "$active" "docker inspect -f '{{.HostConfig.RestartPolicy.Name}}' store front | xargs | grep -x 'always unless-stopped'"
