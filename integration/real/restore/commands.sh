# shellcheck shell=bash disable=SC2154,SC2016
# Runs replctl on pbx-a, and checks its output. Source this file after lib.sh.

a() { does 0 pbx-a "$@"; }
# a_refuses PATTERN VERB...
a_refuses() { ! ctl pbx-a "${@:2}" > "$T/said.log" 2>&1 || die "accepted: ${*:2}"; expect_output "$1"; }
# with_program NAME LINE COMMAND...: runs the command while that line stands in for a program
with_program() {
    printf '#!/bin/bash\nPATH=${PATH#*:}\n%s\n' "$2" | install -D /dev/stdin "$T/hook/$1"
    PATH=$T/hook:$PATH "${@:3}"
    rm "$T/hook/$1"
}
