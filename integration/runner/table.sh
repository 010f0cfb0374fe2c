# shellcheck shell=bash disable=SC2034
# Reads integration/parts.txt, and chooses parts by their run or name. Source this file in the checkout's root.

parts=() wanted=() without_row=()
declare -A run_of=() kind_of=() seconds_of=() paths_of=() longer_of=() command_of=() script_of=() reason_of=()
declare -A packages_of=() files_of=() own_of=() shorter_of=() host_of=() core_seconds_of=() is_in_table_of=()
declare -A script=([debian-root]=integration/runner/debian-root.sh [age-costs]=benches/real/age-costs.sh [compare]=benches/real/compare.sh [soak]=integration/soak.sh [runner]=integration/runner/self-test.sh)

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

# add_paths PART-OR-GROUP WORD...: extends its patterns, whose alternatives each begin with "|", and its packages
add_paths() {
    local word dirs pattern
    for word in "${@:2}"; do
        case $word in
            '<'*) longer_of[$1]+=" ${word#<}" shorter_of[${word#<}]+=" $1" ;;
            :*) host_of[$1]=${word#:} ;;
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
                host_of[$1]=${host_of[$word]:-${host_of[$1]:-}}
                ;;
            *)
                pattern=${word#^}
                pattern=${pattern/#real\//integration/real/} pattern=${pattern//\{/@(} pattern=${pattern//\}/)}
                paths_of[$1]+="|${pattern//,/|}"
                [[ $word != ^* ]] || own_of[$1]+="|${pattern//,/|}"
                ;;
        esac
    done
}

# add_part COMMAND NAME RUN KIND SECONDS PATH...
add_part() {
    local name=$2 word file own
    [[ "${*:3:3}" =~ ^(default|ci|all|release|changed)\ (lint|cargo|alone|guest|site|script|suite)\ [0-9]+$ ]] ||
        refuse "parts.txt: $name needs a run, a kind and its seconds"
    [ -z "${run_of[$name]:-}" ] || refuse "parts.txt: $name has two rows; remove one"
    parts+=("$name") run_of[$name]=$3 kind_of[$name]=$4 seconds_of[$name]=$5
    # A build, a suite or a part that runs alone has both cores, and any other part has one.
    if [[ $4 == @(cargo|alone|suite) ]]; then core_seconds_of[$name]=$((2 * $5)); else core_seconds_of[$name]=$5; fi
    add_paths "$name" "${@:6}"
    for word in $1; do
        file=${script[$word]:-}
        if [ -n "$file" ] && [ -z "${script_of[$name]:-}" ]; then
            script_of[$name]=$file word=$file
            # A variant shares its script with the part that has the script's name.
            if [[ $3 == release && $file != */$name.sh ]]; then own=; else own=^; fi
            add_paths "$name" "$own${file%.sh}{.sh,-guest.sh,/*}"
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
# is_own PART PATH
is_own() { local pattern="@(${own_of[$1]:-})"; [[ $2 == @($pattern) ]]; }
is_lint() { [[ ${kind_of[$1]} == lint || $1 == lint ]]; }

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
    ! is_lint "$1" || return 0
    ! grep -qE '^run_situations |check_names |^ *--list\)' "$file" || "$file" --list | awk '!/^-/ { print $1 }' | xargs
}

has_situation_files() { grep -qs '^run_situations ' "${script_of[$1]:-}"; }
# situations_in PART: prints those that its row runs
situations_in() {
    local named=${command_of[$1]#*.sh}
    if [ -n "$named" ]; then echo "${named# }"; else situations_of "$1"; fi
}

# add_situations NAME PART SECONDS SITUATION...: adds a part that runs those with the settings of PART
add_situations() {
    local settings=${command_of[$2]%"${script_of[$2]}"*}
    add_part "$settings$(basename "${script_of[$2]}" .sh) ${*:4}" "$1" changed "${kind_of[$2]}" "$3"
    packages_of[$1]=${packages_of[$2]}
}

# want_named PART[/SITUATION]
want_named() {
    local part=${1%%/*} name=${1/\//.} known
    ! is_in "$1" ci all changed || refuse "$1 is a whole run, and takes no parts beside it"
    [[ -n $part && -n ${run_of[$part]:-} ]] || refuse "no part $part; integration/test.sh --help lists them"
    if [ "$part" != "$1" ] && [ -z "${run_of[$name]:-}" ]; then
        known=$(situations_of "$part") && [ -n "$known" ] || refuse "$part has no situations; leave out /${1#*/}"
        is_in "${1#*/}" "$known" || refuse "no situation $1; choose from: $known"
        add_situations "$name" "$part" 60 "${1#*/}"
    fi
    want "$name"
}

# can_affect PATH PART
can_affect() {
    has_path "$2" "$1" || return
    # Unit tests are not compiled into the programs.
    [[ $1 != */src/?(*/)tests@(.rs|/*) || ${kind_of[$2]} == @(lint|cargo) || $2 == tests-unit ]]
}

# is_in_table PATH: a lint reads every file of its language, and says nothing about a file's effects
is_in_table() {
    local name
    if [ -z "${is_in_table_of[$1]:-}" ]; then
        is_in_table_of[$1]=false
        ! has_path @unread "$1" || is_in_table_of[$1]=true
        for name in "${parts[@]}"; do
            is_lint "$name" || ! can_affect "$1" "$name" || { is_in_table_of[$1]=true; break; }
        done
    fi
    "${is_in_table_of[$1]}"
}

# is_included PART CHOSEN...: whether a longer form of the part is among the chosen ones
is_included() {
    local longer
    for longer in ${longer_of[$1]:-}; do ! is_in "$longer" "${@:2}" || return 0; done
    return 1
}

# Drops each part that a longer one includes, and adds the builds. "changed" calls this for each part that
# it considers, so it avoids the search of `want`.
complete_choice() {
    local name longer needs_programs='' needs_tests='' chosen=("${wanted[@]}")
    local -A is_chosen=()
    for name in "${chosen[@]}"; do is_chosen[$name]=yes; done
    wanted=()
    for name in "${chosen[@]}"; do
        for longer in ${longer_of[$name]:-}; do [ -z "${is_chosen[$longer]:-}" ] || continue 2; done
        wanted+=("$name")
        case ${kind_of[$name]} in
            lint | cargo) ;;
            suite) : "${needs_programs:=$name}" "${needs_tests:=$name}" ;;
            *) : "${needs_programs:=$name}" ;;
        esac
    done
    [ -z "$needs_programs" ] || want build "$needs_programs needs the programs"
    [ -z "$needs_tests" ] || want compile "$needs_tests needs the Rust tests"
}

# packages_for PART...: prints the Debian packages of these parts
packages_for() {
    local name
    for name in "$@"; do echo "${packages_of[$name]:-}"; done | tr ' ' '\n' | grep . | sort -u
}

# cold_seconds PART...: estimates a run on two cores. The packages take a minute.
cold_seconds() {
    local name total=0
    for name in "$@"; do total=$((total + ${core_seconds_of[$name]})); done
    echo $((60 + total / 2))
}

print_runs() {
    local run name
    for run in 'default=The default run has' 'ci="ci" adds' 'all="all" adds' 'release=and these variants, figures and soaks' \
        'changed="changed" also has these short forms'; do
        printf '\n%s:\n' "${run#*=}"
        for name in "${parts[@]}"; do [[ ${run_of[$name]} != @(${run%=*}) ]] || echo "  $name"; done | fmt -w 100
    done
}
