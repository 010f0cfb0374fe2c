# shellcheck shell=bash disable=SC2154,SC2034
# A service is added with files of its own, renamed and removed.
run "$active" "cd /opt/pbx && echo TRUNK=third > 'my web.env' && echo colour=blue > blue.conf && ln -sf blue.conf web.conf"
adds_service << 'END'
  web:
    image: localhost/phone:${TAG}
    container_name: web
    command: /serve 7002
    ports: ["7002:7002"]
    networks: [inner]
    env_file: my web.env
    volumes: ["./web.conf:/settings:ro"]
    healthcheck: { test: [CMD, busybox, "true"], interval: 2s }
  side:
    image: localhost/phone:${TAG}
    container_name: side
    command: /serve 7003
    network_mode: service:web
    depends_on: { web: { condition: service_healthy } }
  job:
    image: localhost/phone:${TAG}
    command: busybox true
END
mends "/opt/pbx/my web.env"
moves
await_note 7002 "trunk=third colour=blue"
run "$active" "docker exec side busybox nslookup -type=a rows. | grep 172.30.0.9"
run "$active" "sed -i '/^  side:/,\$d; s/^  web:/  panel:/; s/name: web/name: panel/' $project && $compose up -d --remove-orphans"
moves
runs "$active" "front panel store" || die "the renamed service has not followed"
run "$active" "$compose down && sed -i '/^  panel:/,\$d' $project && $compose up -d"
serves "$active"
moves
runs "$active" "front store" || die "the removed service is back"
