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

# This container ends before the project's unit can see it run.
signal="systemctl kill --kill-whom main replicator-compose@pbx --signal"
run "$active" "$signal STOP && cat >> $project && $compose up -d brief && docker wait brief && $signal CONT" << 'END'
  brief:
    image: localhost/phone:${TAG}
    container_name: brief
    command: busybox false
END
wait_for 30 "the unit starts it again" on "$active" "journalctl -u replicator-compose@pbx | grep 'starting the container brief' > /dev/null"
run "$active" "sed -i '/^  broken:/,\$d' $project && $compose up -d --remove-orphans"
serves "$active"
