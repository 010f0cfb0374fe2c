# shellcheck shell=bash disable=SC2154,SC2034
# A backup during a call restores the files, but not that call.
set_up_ssh pbx-a pbx-b
run "$active" "bash -e" << 'END'
printf 'export %s\n' RESTIC_REPOSITORY=/mnt/backup/restic RESTIC_PASSWORD=secret | install -m600 /dev/stdin /etc/replicator/restic.env
echo greeting > /var/lib/freeswitch/storage/kept
END
connect 1000
await_stored_legs 2
run "$active" "replctl backup --enable && replctl backup && replctl adjust --all --yes"
press hang_up 1000
await_phones idle 1001
run "$active" "rm /var/lib/freeswitch/storage/kept && replctl restore --yes && grep greeting /var/lib/freeswitch/storage/kept"
has_no_old_call "a restore"
