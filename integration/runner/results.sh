# shellcheck shell=bash disable=SC2154,SC2034
# Keeps the results of "all", so that a later run needs only the remaining parts. Source this file after report.sh.
#
#   $results/PART         a part that has passed. Its lines are the id of its sources, its settings, its
#                         commit, its counts, and then the checks that it has skipped
#   $results/sources/ID   the checksum of each file of the checkout at that time
#
# A result holds until a file changes that its row in parts.txt names, or the part fails in any run.

results=$target/test-results
kept_parts=()

# Prints the id of the checkout's present files, and saves their checksums under it.
save_sources() {
    local list id file
    mkdir -p "$results/sources" && list=$(mktemp -p "$results/sources") || return
    git ls-files -z -co --exclude-standard | while read -rd '' file; do [ ! -f "$file" ] || printf '%s\0' "$file"; done |
        xargs -0r sha1sum -z -- | sort -z > "$list"
    id=$(sha1sum < "$list" | cut -c 1-12)
    mv "$list" "$results/sources/$id" && echo "$id"
}

# paths_between ID ID: prints the files that differ, each ended by a NUL
paths_between() { sort -z "$results/sources/$1" "$results/sources/$2" | uniq -zu | cut -zc 43- | sort -zu; }

# is_affected PART PATH...: a long form also stands for its short ones
is_affected() {
    local path name
    for path in "${@:2}"; do
        for name in "$1" ${shorter_of[$1]:-}; do
            ! can_affect "$path" "$name" || return 0
            ! is_in_run "$name" ci || is_in_table "$path" || return 0
        done
    done
    return 1
}

# holds_for PART THEN NOW: whether a result with the first sources holds for the second ones
holds_for() {
    local paths
    [ -e "$results/sources/$2" ] || return
    mapfile -d '' paths < <(paths_between "$2" "$3")
    ! is_affected "$1" "${paths[@]}"
}

# settings_of PART: prints the part's command, the variables that choose or shorten its checks, and what
# makes this machine skip some
settings_of() {
    local name
    printf %s "${command_of[$1]:-} user=$EUID"
    for name in SWEEP TEST_SEED SEEDS VERDICT_SEEDS NEXTEST_PROFILE NO_INSTALL DEBIAN LINUX RELEASED RESTIC COMPOSE LAYOUT CLUSTER_SHELL \
        DATABASE NBD_CLIENT ENCRYPTED LEASE_MS STATES CUTS BAD_PATHS MOVES DAYS ROUNDS CALLS INTERRUPTIONS OVERLOAD_SECONDS \
        AUTO_FAILOVER_FAULTS FREESWITCH FUSIONPBX; do
        [ ! -v $name ] || printf ' %s=%q' $name "${!name}"
    done
    echo
}

# Moves the parts whose result still holds from $wanted to $kept_parts, and deletes the other results.
keep_valid_results() {
    local name lines rest=()
    sources=$(save_sources) || exit
    commit=$(git describe --always --dirty 2> /dev/null)
    for name in "${wanted[@]}"; do
        lines=()
        [[ -n $fresh || ! -e $results/$name ]] || mapfile -t lines < "$results/$name"
        if [[ $name != build && ${lines[1]:--} == "$(settings_of "$name")" ]] && holds_for "$name" "${lines[0]}" "$sources"; then
            kept_parts+=("$name")
        else
            rest+=("$name")
            [ -n "$only_prints" ] || rm -f "$results/$name"
        fi
    done
    wanted=("${rest[@]}")
    complete_choice
    mapfile -t kept_parts < <(for name in "${kept_parts[@]}"; do is_in "$name" "${wanted[@]}" || echo "$name"; done)
    [ ${#kept_parts[@]} = 0 ] || say "${#kept_parts[@]} parts have passed earlier; \"all --fresh\" repeats them"
}

# count_and_record PART SECONDS CODE: like `ended`, and records a part that has passed. A file that was
# edited during the run may have been read in either version, so that part gets no record.
count_and_record() {
    local passed_before=$passed failed_before=$failed skipped_before=$skipped
    ended "$@" > "$logs/$1.report"
    cat "$logs/$1.report"
    [[ $3 == 0 && $failed == "$failed_before" && $1 != packages ]] && holds_for "$1" "$sources" "$(save_sources)" || return 0
    {
        echo "$sources"
        settings_of "$1"
        echo "$commit"
        echo $((passed - passed_before)) $((skipped - skipped_before))
        grep '^skipped: ' "$logs/$1.report"
    } > "$results/$1.new"
    mv "$results/$1.new" "$results/$1"
}

# A pass of "all" no longer counts once the part, a short form or a situation has failed.
forget_failed_parts() {
    local name longer
    for name in "${failed_parts[@]}"; do
        for longer in "${name%%.*}" ${longer_of[$name]:-}; do rm -f "${results:?}/$longer"; done
    done
}

# Adds the kept results to the counts, and names those that have run with other files than today's.
count_kept_parts() {
    local name lines counts
    local -A older=()
    for name in "${kept_parts[@]}"; do
        mapfile -t lines < "$results/$name"
        read -ra counts <<< "${lines[3]}"
        passed=$((passed + counts[0])) skipped=$((skipped + counts[1]))
        [ ${#lines[@]} = 4 ] || printf '%s\n' "${lines[@]:4}"
        [ "${lines[0]}" = "$sources" ] || older[${lines[2]:-unknown}]+=" $name"
    done
    for name in "${!older[@]}"; do echo "older results, with the build and scripts of $name:${older[$name]}"; done | sort
}
