# shellcheck shell=bash disable=SC2034
# Reads integration/parts.txt, and chooses the parts of a run. Source this file in the checkout's root.

parts=() wanted=() changed_paths=() without_row=()
declare -A run_of=() kind_of=() seconds_of=() paths_of=() longer_of=() command_of=() script_of=() reason_of=()
declare -A packages_of=() files_of=()
declare -A script=([debian-root]=integration/runner/debian-root.sh [compare]=benches/real/compare.sh [soak]=integration/soak.sh [runner]=integration/runner/self-test.sh)

is_in() { [[ " ${*:2} " == *" $1 "* ]]; }
refuse() { echo "test.sh: $*" >&2; exit 2; }

# Each program in a folder of integration/real is a test, unless it runs inside a guest. Files that
# are only sourced have no "#!" line.
find_scripts() {
    local file name start
    for file in integration/real/*/*.sh; do
        name=${file##*/} name=${name%.sh}
        read -rn 2 start < "$file"
        [[ $name != *-guest && $start == '#!' ]] || continue
        [ -z "${script[$name]:-}" ] || refuse "$file and ${script[$name]} have the same name; rename one"
        script[$name]=$file
    done
}

# crate_dirs CRATE: prints its directory, and those of the workspace's crates that it is built from
crate_dirs() {
    awk -F '[ ."]+' -v wanted="$1" '
        function visit(crate,   line, words, section) {
            if (!(crate in dir) || seen[crate]++) return
            print dir[crate]
            while ((getline line < (dir[crate] "/Cargo.toml")) > 0) {
                if (line ~ /^\[/) section = line
                else if (section == "[dependencies]" && split(line, words)) visit(words[1])
            }
        }
        $4 == "path" { dir[$1] = $6 }
        END { visit(wanted) }' Cargo.toml | grep .
}

# add_paths PART-OR-GROUP WORD...: extends its pattern, whose alternatives each begin with "|", and its packages
add_paths() {
    local word dirs
    for word in "${@:2}"; do
        case $word in
            '<'*) longer_of[$1]+=" ${word#<}" ;;
            %*)
                [ -n "${files_of[${word#%}]:-}" ] || refuse "parts.txt: $1 names $word; add that package to runner/packages.txt"
                packages_of[$1]+=" ${word#%}"
                ;;
            +*)
                dirs=$(crate_dirs "${word#+}") || refuse "parts.txt: $1 names $word, but Cargo.toml has no such crate"
                paths_of[$1]+="|@(${dirs//$'\n'/|})/src/*"
                ;;
            @*)
                [ -n "${paths_of[$word]:-}${packages_of[$word]:-}" ] || refuse "parts.txt: $1 names $word; define that group above it"
                paths_of[$1]+=${paths_of[$word]:-} packages_of[$1]+=${packages_of[$word]:-}
                ;;
            *)
                word=${word/#real\//integration/real/} word=${word//\{/@(} word=${word//\}/)}
                paths_of[$1]+="|${word//,/|}"
                ;;
        esac
    done
}

# add_part COMMAND NAME RUN KIND SECONDS PATH...
add_part() {
    local name=$2 word file
    [[ "${*:3:3}" =~ ^(default|ci|all|changed)\ (lint|cargo|alone|guest|site|script|suite)\ [0-9]+$ ]] ||
        refuse "parts.txt: $name needs a run, a kind and its seconds"
    [ -z "${run_of[$name]:-}" ] || refuse "parts.txt: $name has two rows; remove one"
    parts+=("$name") run_of[$name]=$3 kind_of[$name]=$4 seconds_of[$name]=$5
    add_paths "$name" "${@:6}"
    for word in $1; do
        file=${script[$word]:-}
        if [ -n "$file" ] && [ -z "${script_of[$name]:-}" ]; then
            script_of[$name]=$file word=$file
            add_paths "$name" "${file%.sh}{.sh,-guest.sh,/*}"
            [ "$4" = lint ] || add_paths "$name" @basics
        fi
        command_of[$name]+=" $word"
    done
    [[ -n ${script_of[$name]:-} || $4 == @(lint|cargo|suite) || $name == demo ]] || refuse "parts.txt: $name has no script; correct or remove its row"
}

# Prints each row on one line.
table_rows() {
    sed '1s/^\xef\xbb\xbf//; s/\r$//; s/#.*//' integration/parts.txt |
        awk '{ printf "%s%s", /^[ \t]/ ? "" : "\n", $0 } END { print "" }'
}

read_table() {
    local row words name
    find_scripts
    while read -r name row; do files_of[$name]=$row; done < <(grep '^[a-z]' integration/runner/packages.txt | tr -d '\r')
    while read -r row; do
        read -ra words <<< "${row%% = *}"
        case $row in
            @*) add_paths "${words[@]}" ;;
            *' = '*) add_part "${row#* = }" "${words[@]}" ;;
            ?*) add_part "${words[0]}" "${words[@]}" ;;
        esac
    done < <(table_rows)
    # A new script can run at once, but the part "runner" fails until it has a row.
    for name in "${!script[@]}"; do
        [ -n "${run_of[$name]:-}" ] || { add_part "$name" "$name" all script 60; without_row+=("$name"); }
    done
}

# has_path PART-OR-GROUP PATH
has_path() { local pattern="@(${paths_of[$1]:-})"; [[ $2 == @($pattern) ]]; }

# is_in_run PART default|ci|all
is_in_run() {
    case ${run_of[$1]}/$2 in
        changed/*) false ;;
        default/* | ci/ci | */all) true ;;
        *) false ;;
    esac
}

# want PART [REASON]: the first reason is kept
want() { is_in "$1" "${wanted[@]}" || wanted+=("$1") reason_of[$1]=${2:-}; }

# want_run RUN [REASON]
want_run() {
    local name
    for name in "${parts[@]}"; do ! is_in_run "$name" "$1" || want "$name" "${2:-}"; done
}

# situations_of PART: prints the names that its script accepts. Other scripts would ignore --list, and run.
situations_of() {
    local file=${script_of[$1]:-/dev/null}
    ! grep -qE '^run_situations |check_names |^ *--list\)' "$file" || "$file" --list | awk '!/^-/ { print $1 }' | xargs
}

# want_named PART[/SITUATION]
want_named() {
    local part=${1%%/*} name=${1/\//.} known
    ! is_in "$1" ci all changed || refuse "$1 is a whole run, and takes no parts beside it"
    [[ -n $part && -n ${run_of[$part]:-} ]] || refuse "no part $part; integration/test.sh --help lists them"
    if [ "$part" != "$1" ] && [ -z "${run_of[$name]:-}" ]; then
        [ "${kind_of[$part]}" = site ] && known=$(situations_of "$part") && [ -n "$known" ] || refuse "$part has no situations; leave out /${1#*/}"
        is_in "${1#*/}" "$known" || refuse "no situation $1; choose from: $known"
        add_part "$(basename "${script_of[$part]}" .sh) ${1#*/}" "$name" changed site 60
        packages_of[$name]=${packages_of[$part]}
    fi
    want "$name"
}

# can_affect PATH PART
can_affect() {
    has_path "$2" "$1" || return
    # Unit tests are not compiled into the programs.
    [[ $1 != */src/?(*/)tests@(.rs|/*) || ${kind_of[$2]} == @(lint|cargo) || $2 == tests-unit ]]
}

# want_affected PATH...
want_affected() {
    local path name is_known
    for path in "$@"; do
        is_known=
        ! has_path @unread "$path" || is_known=yes
        for name in "${parts[@]}"; do
            can_affect "$path" "$name" || continue
            want "$name" "$path"
            # A lint reads every file of its language, and says nothing about a file's effects.
            [[ ${kind_of[$name]} == lint || $name == lint ]] || is_known=yes
        done
        [ -n "$is_known" ] || want_run ci "$path is not in the table, so all of ci runs"
    done
}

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

# Drops each part that a longer one includes, and adds the builds.
complete_choice() {
    local name longer chosen=("${wanted[@]}")
    wanted=()
    for name in "${chosen[@]}"; do
        for longer in ${longer_of[$name]:-}; do ! is_in "$longer" "${chosen[@]}" || continue 2; done
        want "$name" "${reason_of[$name]}"
        [[ ${kind_of[$name]} == @(lint|cargo) ]] || want build "$name needs the programs"
        [ "${kind_of[$name]}" != suite ] || want compile "$name needs the Rust tests"
    done
}

# packages_for PART...: prints the Debian packages of these parts
packages_for() {
    local name
    for name in "$@"; do echo "${packages_of[$name]:-}"; done | tr ' ' '\n' | grep . | sort -u
}

# cold_seconds PART...: estimates a run on two cores. A build, a suite or a part that runs alone has the
# whole machine, and any other part has one core. The packages take a minute.
cold_seconds() {
    local name cores total=0
    for name in "$@"; do
        [[ ${kind_of[$name]} == @(cargo|alone|suite) ]] && cores=2 || cores=1
        total=$((total + cores * ${seconds_of[$name]}))
    done
    echo $((60 + total / 2))
}

print_runs() {
    local run name
    for run in 'default=The default run has' 'ci="ci" adds' 'all="all" adds' 'changed="changed" also has these short forms'; do
        printf '\n%s:\n' "${run#*=}"
        for name in "${parts[@]}"; do [[ ${run_of[$name]} != @(${run%=*}) ]] || echo "  $name"; done | fmt -w 100
    done
}
