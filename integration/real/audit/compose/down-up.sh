# shellcheck shell=bash disable=SC2154,SC2034
# The service waits on its host during `down`, for longer than a closed port or a stopped unit may last.
stores 7000 before
run "$active" "$compose down"
sleep 25
runs "$active" "" && runs "$standby" "" || die "the project has started by itself"
! says "$active" "pbx is ok" || die "a project that is down is ok"
sets TRUNK later
run "$active" "$compose up -d"
serves "$active"
stores 7000 after
moves
await_note 7000 "trunk=later .* before after"
