# shellcheck shell=bash disable=SC2154,SC2034
# A failover does not wait for a missing image, and the verdict leads back to the right one.
image "$active" 4 4
sets TAG 4
sets TRUNK last
run "$active" "$compose up -d"
warns "lacks the image localhost/phone:4"
wait_for 30 "the record is on the volume" on "$active" "grep -rqF '\"TRUNK=last\"' /srv/pbx/.carried && sync -f /srv/pbx"
wait_for 30 "the restart policies go" on "$active" "docker inspect -f '{{.HostConfig.RestartPolicy.Name}}' store front | xargs | grep -x 'no no'"
stores 7001 cut
power_off "$active"
await_note 7001 cut
await_note 7000 trunk=last
power_on "$active"
runs "$active" "" || die "a container has started at boot"
active=$standby
mends "lacked the image localhost/phone:4"
await_note 7000 version=4
