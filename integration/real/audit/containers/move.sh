# shellcheck shell=bash disable=SC2154,SC2034
# A move takes the project along, with its published port.
move_to "$standby"
adds_row "$standby"
outside timeout 20 bash -c "head -c 1 < /dev/tcp/$address/3306" > /dev/null || die "the published port does not answer"
runs_only_other "$active" || die "a container runs on the standby"
