# shellcheck shell=bash disable=SC2154,SC2034
# A crash or a stop of one container leaves the others alone, and no restart moves the service.
pid=$(pid_of front)
run "$active" "kill -9 $(pid_of store)"
await_note 7001 first
run "$active" "$compose stop store"
warns "the container store does not run"
run "$active" "$compose run -T --rm store busybox sleep 2 && $compose start store"
serves "$active"
[ "$(pid_of front)" = "$pid" ] || die "the server was restarted"
for command in "$compose restart" "$compose restart front" "systemctl restart docker"; do
    run "$active" "$command"
    await_note 7000 first
    serves "$active"
done
