# shellcheck shell=bash disable=SC2154,SC2034
# A revert keeps the rows, and gives the containers their restart policies back.
spoils_site
for n in "$standby" "$active"; do run "$n" "replctl protect --yes --undo"; done
adds_row "$active"
run "$active" "docker inspect -f '{{.HostConfig.RestartPolicy.Name}}' db sip | xargs | grep -x 'always unless-stopped'"
runs_only_other "$standby" || die "a container runs on old files"
