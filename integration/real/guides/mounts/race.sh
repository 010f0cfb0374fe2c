# shellcheck shell=bash disable=SC2154
# Of two hosts that mount at the same moment, exactly one succeeds.
run pbx-a "umount /srv/pbx"
for round in $(seq "${ROUNDS:-100}"); do
    for n in pbx-b pbx-c; do { on $n "mount /srv/pbx" && echo $n; } > "$T/$n-race.out" 2> "$T/$n-race.log" & racers+=($!); done
    wait "${racers[@]}" || :
    racers=() winner=$(cat "$T"/pbx-?-race.out)
    [[ $winner == pbx-[bc] ]] || die "round $round has these winners: $winner"$'\n'"$(cat "$T"/pbx-?-race.log)"
    run "$winner" "umount /srv/pbx"
done
is_released pbx-b && is_released pbx-c || die "a loser has left something behind"
run pbx-a "mount /srv/pbx"
