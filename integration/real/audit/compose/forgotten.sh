# shellcheck shell=bash disable=SC2154,SC2034
# A project that stays down is started again, on the same host.
run "$active" "$compose down"
wait_for 60 "the project returns" runs "$active" "front store"
serves "$active"
