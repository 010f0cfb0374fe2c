# shellcheck shell=bash disable=SC2154,SC2034
# Chooses the parts of a run of "changed", within its budget. Source this file after table.sh.
#
# A changed path proposes parts, each with a rank. The ranks enter the budget in this order, and within
# a rank the quickest part comes first:
#
#   1  lints
#   2  parts whose own files have changed, and changed situations, up to half of the budget
#   3  short forms of the parts that test the changed code, and a short user of a changed helper
#   4  the rest of rank 2, parts that test the changed code and have no short form, and the long forms
#      that ci has

changed_budget_seconds=3600
changed_paths=()
declare -A rank_of=() proposed_by=() left_out=() changed_situations_of=()
declare -A why_left_out=(
    [budget]="they do not fit into the budget"
    [long]="their short forms run instead"
    [helper]="another user of the changed helper runs instead"
    [release]="they are variants, figures or soaks"
)

# find_changes [BASE | FROM..TO]: sets $changed_paths. A renamed file counts under both names.
find_changes() {
    local base=${1:-}
    git rev-parse -q --verify HEAD > /dev/null 2>&1 || refuse "changed needs a git checkout; run integration/test.sh ci"
    [ -n "$base" ] || base=$(git rev-parse -q --verify '@{upstream}' 2> /dev/null) || base=HEAD
    if [[ $base == *..* ]]; then
        git rev-list -1 --end-of-options "$base" -- > /dev/null 2>&1
    else
        base=$(git merge-base --end-of-options "$base" HEAD 2> /dev/null)
    fi || refuse "${1:-the upstream branch} is no commit of this history; write, for example: changed HEAD~1"
    mapfile -d '' changed_paths < <(
        git diff -z --name-only --no-renames "$base" --
        [[ $base == *..* ]] || git ls-files -z --others --exclude-standard
    )
    echo "== changed paths: ${#changed_paths[@]} (git diff $base)"
}

# propose RANK PART REASON: the best rank is kept, with its first reason
propose() { [ "${rank_of[$2]:-9}" -le "$1" ] || rank_of[$2]=$1 proposed_by[$2]=$3; }

# propose_for_code PART PATH: the part tests the changed file
propose_for_code() {
    local short
    if [ "${run_of[$1]}" = release ]; then
        left_out[$1]=release
    elif [ -n "${longer_of[$1]:-}" ]; then
        propose 3 "$1" "$2"
    elif [ -z "${shorter_of[$1]:-}" ] || is_in_run "$1" ci; then
        propose 4 "$1" "$2"
    else
        left_out[$1]=long
    fi
    [ -n "${longer_of[$1]:-}" ] || for short in ${shorter_of[$1]:-}; do propose 3 "$short" "$2"; done
}

# propose_for_test_file PATH PART...: these parts read a file of integration/real. Takes its owners, and
# the quickest other user for each kind of host that no owner has.
propose_for_test_file() {
    local name user host quickest
    local -A user_on=() has_owner=()
    for name in "${@:2}"; do
        host=${host_of[$name]:-nodes}
        if is_own "$name" "$1"; then
            propose 2 "$name" "$1"
            has_owner[$host]=yes
            continue
        fi
        [ "${run_of[$name]}" != release ] || { left_out[$name]=release; continue; }
        left_out[$name]=helper
        for user in "$name" ${shorter_of[$name]:-}; do
            [ "$user" = "$name" ] || can_affect "$1" "$user" || continue
            quickest=${user_on[$host]:-$user}
            [ "${core_seconds_of[$user]}" -gt "${core_seconds_of[$quickest]}" ] || user_on[$host]=$user
        done
    done
    for host in "${!user_on[@]}"; do
        [ -n "${has_owner[$host]:-}" ] || propose 3 "${user_on[$host]}" "$1"
    done
}

# note_situation PATH PART...: whether the path is a situation of one of these parts. It will run with
# the settings of the first long form that has it.
note_situation() {
    local name file situation=${1##*/}
    situation=${situation%.sh}
    for name in "${@:2}"; do
        file=${script_of[$name]:-}
        [[ $1 == "${file%.sh}/$situation.sh" && -z ${longer_of[$name]:-} ]] && has_situation_files "$name" || continue
        [ -e "$1" ] || return 0
        is_in "$situation" "$(situations_in "$name")" || continue
        changed_situations_of[$name]+=" $situation"
        return 0
    done
    return 1
}

# Makes one part of each script's changed situations, so that they share a site. A situation counts
# with twice the average of its part, and the site with two minutes.
propose_situations() {
    local name all some seconds
    for name in "${!changed_situations_of[@]}"; do
        read -ra all <<< "$(situations_in "$name")"
        read -ra some <<< "${changed_situations_of[$name]}"
        seconds=$((120 + 2 * ${seconds_of[$name]} * ${#some[@]} / ${#all[@]}))
        add_situations "$name.changed" "$name" $((seconds < ${seconds_of[$name]} ? seconds : ${seconds_of[$name]})) "${some[@]}"
        longer_of[$name.changed]=$name
        propose 2 "$name.changed" "the changed situations: ${some[*]}"
    done
}

# propose_for PATH
propose_for() {
    local name readers=() reason="$1 is not in the table, so it counts for all of ci"
    for name in "${parts[@]}"; do
        can_affect "$1" "$name" || continue
        if is_lint "$name"; then propose 1 "$name" "$1"; else readers+=("$name"); fi
    done
    if [ ${#readers[@]} = 0 ] && ! is_in_table "$1"; then
        for name in "${parts[@]}"; do
            is_in_run "$name" ci || continue
            if is_lint "$name"; then propose 1 "$name" "$reason"; else propose_for_code "$name" "$reason"; fi
        done
    elif [[ $1 == integration/real/* && $1 != *.md ]]; then
        note_situation "$1" "${readers[@]}" || propose_for_test_file "$1" "${readers[@]}"
    else
        for name in "${readers[@]}"; do
            if is_own "$name" "$1"; then propose 2 "$name" "$1"; else propose_for_code "$name" "$1"; fi
        done
    fi
}

# estimate_with PART: prints the seconds of the wanted parts and that one
estimate_with() (want "$1"; complete_choice; cold_seconds "${wanted[@]}")

# want_rank RANK SECONDS: adds the proposed parts of that rank, while the estimate stays within the seconds.
# The others move to the last rank.
want_rank() {
    local name
    while read -r _ name; do
        if [ "$(estimate_with "$name")" -le "$2" ]; then
            want "$name" "${proposed_by[$name]}"
            unset "left_out[$name]"
        else
            left_out[$name]=budget rank_of[$name]=4
        fi
    done < <(for name in "${!rank_of[@]}"; do [ "${rank_of[$name]}" != "$1" ] || echo "${core_seconds_of[$name]} $name"; done | sort -k 1,1n -k 2)
}

# want_affected PATH...
want_affected() {
    local path
    for path in "$@"; do propose_for "$path"; done
    propose_situations
    want_rank 1 $changed_budget_seconds
    want_rank 2 $((changed_budget_seconds / 2))
    want_rank 3 $changed_budget_seconds
    want_rank 4 $changed_budget_seconds
}

# Names the parts that the changes can affect, but that do not run. A short form is not missed if its
# long form runs.
print_left_out() {
    local why name names
    for why in budget long helper release; do
        names=$(for name in "${!left_out[@]}"; do
            [ "${left_out[$name]}" != $why ] || is_included "$name" "${wanted[@]}" || echo "$name"
        done | sort | xargs)
        [ -z "$names" ] || echo "left out, because ${why_left_out[$why]}: $names"
    done
}
