#!/bin/bash
# A year of a protected Asterisk. Each day has one kind of upkeep, done as on a single server, and
# the admin runs only the commands that the verdict prints. Then the active host loses its power, and
# the result of every day must work on the other host.
#
#   year.sh [--list | KIND...]   all kinds in the order of TEST_SEED, or the named ones in that order
#   DAYS=N                       only N days. With more days than kinds, the kinds repeat
. "$(dirname "$0")/../lib.sh"
. "$here/asterisk/year/office.sh"
. "$here/asterisk/year/admin.sh"
. "$here/asterisk/year/upkeep.sh"
. "$here/asterisk/year/unseen.sh"
check_names "${kinds[*]}" "$@"

# draw SEED DAYS: prints that many kinds. A new kind does not change the order of the others.
draw() {
    local round name
    for ((round = 0; round * ${#kinds[@]} < $2; round++)); do
        for name in "${kinds[@]}"; do echo "$(md5sum <<< "$1 $round $name") $name"; done | LC_ALL=C sort
    done | awk -v days="$2" 'NR <= days { print $3 }'
}

plan=("$@")
if [ $# = 0 ]; then
    seed=${TEST_SEED:-$RANDOM}
    mapfile -t plan < <(draw "$seed" "${DAYS:-${#kinds[@]}}")
    say "TEST_SEED=$seed: ${plan[*]}"
fi

open_office "year-${#plan[@]}-days"
for name in "${plan[@]}"; do live_a_day "$name"; done
lose_active_host
[ ! -s "$T/faults" ] || die "$(< "$T/faults")"
say "the work of ${#plan[@]} days has survived the power cut"
