# shellcheck shell=bash
# Extracts the commands that replctl prints, so that tests run exactly that text. Source this file
# after lib.sh.

# step FILE HEADING: prints the commands under the first heading that starts with these words
step() {
    awk -v heading="$2" '/^$/ && on { exit } on { print substr($0, 3); found = 1 } index($0, heading) == 1 { on = 1 } END { exit !found }' "$1" ||
        die "${1##*/} has no step \"$2\""
}
