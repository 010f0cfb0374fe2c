# shellcheck shell=bash disable=SC2154,SC2034
# A container that keeps ending is reported, and blocks no move.
adds_service << 'END'
  broken:
    image: localhost/phone:${TAG}
    container_name: broken
    command: busybox false
    restart: always
END
warns "the container broken keeps ending"
run "$standby" "replctl move $standby"
active=$standby
warns "on $active, the container broken keeps ending"
run "$active" "sed -i '/^  broken:/,\$d' $project && $compose up -d --remove-orphans"
serves "$active"
