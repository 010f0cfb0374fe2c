# shellcheck shell=bash disable=SC2154,SC2034
# A volume without a name stays on its host, so it is a fault until the config calls it local.
notes() { echo "podman rm -f -t 0 notes && podman create --name notes --pids-limit=0 --ulimit nofile=1024 --ulimit nproc=1024 -v notes:/notes $* $plain $idle"; }
run "$standby" "$(notes -v /voicemail -v /var/cache/prompts)"
finds "$standby" "the container notes keeps /voicemail in an anonymous volume"
! grep prompts "$T/status.log" || die "a cache counts as data"
both "cp /etc/replicator/pbx.toml before.toml && sed -i 's|^local = .|&\"/notes:/voicemail\", |' /etc/replicator/pbx.toml && replctl adjust"
wait_for 60 "the fault is gone" on "$standby" "! replctl status --all | grep anonymous"
run "$standby" "$(notes)"
both "cp before.toml /etc/replicator/pbx.toml && replctl adjust"
