# shellcheck shell=bash disable=SC2154,SC2034
# The record has a job that ends at once, an image that has lost its tag, and a container that another tool has replaced.
for n in "$active" "$standby"; do image "$n" 6 old; done
image "$active" 6 6
sets TAG 6
adds_service << 'END'
  data: { image: "localhost/phone:${TAG}", command: busybox true, volumes: ["rows:/data"] }
  user: { image: "localhost/phone:${TAG}", command: /serve 7005, network_mode: host, volumes_from: [data] }
END
image "$active" 6 unused
warns "docker save ???????????? "
mends "the image localhost/phone:6"
moves
await_note 7005 first
copied=$SECONDS
run "$active" "sed -i '/^  data:/,\$d' $project && $compose up -d --remove-orphans"
await_note 7000 version=6
# A container from the first 10 s after a copy counts as that copy.
while [ $SECONDS -le $((copied + 11)) ]; do sleep 1; done
run "$active" "docker inspect -f '{{range \$k, \$v := .Config.Labels}}{{\$k}}={{println \$v}}{{end}}' front > labels &&
    docker stop front && docker rm front &&
    docker run -d --name front --label-file labels --network host -e TRUNK=clone -v pbx_state:/data localhost/phone:6 /serve 7000"
serves "$active"
# The next host would report the removed container's port as lost.
wait_for 30 "port 7005 leaves the offer" on "$active" "! grep -qs :7005 /var/lib/replicator/pbx/offer.json"
moves
await_note 7000 trunk=clone

run "$active" "systemctl stop replicator-compose@pbx && echo broken > /var/lib/replicator-compose/pbx.json && systemctl start replicator-compose@pbx"
warns "had no usable record"
run "$active" "$compose up -d --force-recreate"
mends "the image localhost/phone:6"
