# shellcheck shell=bash disable=SC2154,SC2034
# A move leaves a complete recording: the length in its header is that of the file.
prefix=44 connect 1000
await_stored_legs 2
run "$standby" "replctl move $standby"
are_recovered 1000
run "$standby" 'cd /var/lib/freeswitch/recordings && size=$(stat -c %s 1001.wav) && ((size > 1000 && $(od -An -tu4 -j4 -N4 1001.wav) + 8 == size))'
