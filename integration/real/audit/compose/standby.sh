# shellcheck shell=bash disable=SC2154,SC2034
# The standby stops a project that is started there, and needs nothing that `prune` removes except the image.
moves
run "$standby" "$compose down && TRUNK=stray docker-compose up -d --no-deps front"
wait_for 30 "the standby stops the project" runs "$standby" ""
serves "$active"
moves
await_note 7000 first
! has 7000 stray || die "the standby's own container runs"
run "$standby" "docker network prune -f"
moves
run "$standby" "docker system prune -af --volumes"
warns "no other node can take over"
refused "$active" "lacks the image" "replctl move $standby"
mends "$standby lacks the image"
moves
