# shellcheck shell=bash disable=SC2154,SC2034
# Runs situations: short tests that share one site. Those of NAME.sh are the files in the folder NAME
# beside it. The script sources this file after lib.sh, defines two functions, and calls
# `run_situations "$@"`:
#
#   set_up   calls `scratch`, and builds the site. $site_label is a name for its logs
#   settle   waits until the site is healthy, and sets $active and $standby
#
# A situation is sourced in a subshell, between two calls of `settle`. The next one gets a new site
# if it fails, or if it has the line `spoils_site`.

situations=${0%.sh}
# Only marks a file. The order of the situations depends on the mark, so is_spoiling reads it.
spoils_site() { :; }
is_spoiling() { grep -q '^ *spoils_site\b' "$situations/$1.sh"; }

# Prints all names. Those that spoil the site come last, so that the others can share one.
all_situations() {
    local file name last=()
    for file in "$situations"/*.sh; do
        name=$(basename "$file" .sh)
        if is_spoiling "$name"; then last+=("$name"); else echo "$name"; fi
    done
    for name in "${last[@]}"; do echo "$name"; done
}

# run_situation NAME: the site has its own cleanups, so those of the situation start empty
run_situation() (
    cleanups=()
    trap run_cleanups EXIT
    # A mistyped check must not pass. Bash calls this function in a child process.
    command_not_found_handle() { echo "$1" >> "$T/unknown"; return 127; }
    echo "--- $1, at $(date +%T)" >> "$T/commands.log"
    # shellcheck source=/dev/null
    . "$situations/$1.sh"
    code=$?
    [ ! -e "$T/unknown" ] || die "no such command: $(sort -u "$T/unknown" | xargs)"
    [ $code = 0 ] || die "the last command of $1 has exit code $code"
)

# use_one_site NAME...: runs situations while the site is usable, and adds their results to $results
use_one_site() (
    site_label=${situations##*/}-$1
    set_up
    settle
    say "the site is ready"
    for situation in "$@"; do
        began=$SECONDS
        # This result stands if the site does not settle, which ends the subshell.
        echo "failed $situation" >> "$results"
        run_situation "$situation"
        case $? in
            0) is_spoiling "$situation" || settle ;;
            77) skip_check "$situation" && sed -i '$s/^failed/skipped/' "$results"; exit ;;
            *) exit 1 ;;
        esac
        sed -i '$s/^failed/passed/' "$results"
        say "$situation has passed in $((SECONDS - began)) s"
        ! is_spoiling "$situation" || exit 0
    done
)

# run_situations [--list | NAME...]: without a name, runs all of them
run_situations() {
    local chosen=("$@") ended=0 code
    [ $# != 0 ] || mapfile -t chosen < <(all_situations)
    check_names "$(all_situations | xargs)" "$@"
    results=$(mktemp) || exit
    trap 'rm -f "$results"' EXIT
    trap 'exit 130' INT TERM HUP
    while [ "$ended" -lt ${#chosen[@]} ]; do
        use_one_site "${chosen[@]:ended}" < /dev/null
        code=$?
        # Without a new result, the site itself has failed or was skipped.
        [ "$(wc -l < "$results")" != "$ended" ] || { echo "not run: ${chosen[*]:ended}"; break; }
        ended=$(wc -l < "$results")
    done
    ! sed -n "s|^failed |FAILED: ${situations##*/}/|p" "$results" | grep . >&2 || exit 1
    grep -qv '^skipped' "$results" || [ "$code" != 0 ] || skip "no situation could run"
    exit "$code"
}
