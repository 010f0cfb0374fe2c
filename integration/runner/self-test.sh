#!/bin/bash
# Tests the runner: that parts.txt matches the scripts, the budget of ci, the packages, which parts a change
# chooses, the schedule, skips, the ports, and the results of situations. It starts no cluster.
# shellcheck disable=SC2034,SC2317
set -u
cd "$(dirname "$0")/../.." || exit 1
export SWEEP=1 LC_ALL=C
unset AT_ONCE TEST_SKIPS_FILE
. integration/runner/table.sh
read_table
root=$PWD work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
wrong() { echo "FAILED: $*" | tee -a "$work/failures"; }
# equals ACTUAL EXPECTED
equals() { [ "$1" = "$2" ] || wrong "line ${BASH_LINENO[0]}: \"$1\" instead of \"$2\""; }

# --- The table.

# named_files SCRIPT: prints the files that its code names with a plain path
named_files() {
    grep -v '^ *#' "$1" | grep -oE '\$(here|root|tools|guides)"?/[A-Za-z0-9_./-]+|"\$0"\)/\.\./[a-z-]+\.sh' | tr -d '"' |
        sed -E 's,^\$(here/\.\./\.\.|root)/,,; s,^\$(here|0\)/\.\.),integration/real,; s,^\$tools,tools,; s,^\$guides,docs/guides,' | sort -u
}
# covers PART PATH: whether the path chooses the part, or one of its short forms
covers() {
    local name
    has_path "$1" "$2" && return
    for name in "${!longer_of[@]}"; do
        [[ "${longer_of[$name]} " == *" $1 "* ]] && has_path "$name" "$2" && return
    done
}
check_rows() {
    local name file verb verbs='backup|certs|demo|drbd|dump|init|ocf|protect|restart|restore|rewind|verify|web'
    for name in "${!script_of[@]}"; do
        [ "${run_of[$name]}" != changed ] || continue
        for file in $(named_files "${script_of[$name]}"); do
            # lib.sh and the runner choose all of ci. Nearly every commit has the changelog, which tests/docs.rs checks.
            [[ -f $file && $file != @(integration/real/lib.sh|integration/runner/*|CHANGELOG.md) ]] || continue
            [[ ${run_of[$name]} != all || $file == integration/* ]] || continue
            covers "$name" "$file" || wrong "$name reads $file; add that to its row in parts.txt"
        done
        [[ ${run_of[$name]} != all && -z ${longer_of[$name]:-} ]] || continue
        for verb in $(grep -v '^ *#' "${script_of[$name]}" | grep -oE "(replctl|\bctl \S+) ($verbs)\b" | sed 's/.* //' | sort -u); do
            case $verb in
                drbd | web) file=tools/$verb/src ;;
                backup | protect | restore) file=tools/protect/src/${verb/restore/protect/restore} ;;
                *) file=tools/src/verbs/$verb ;;
            esac
            covers "$name" "$file/mod.rs" || covers "$name" "$file.rs" || wrong "$name runs replctl $verb; add @$verb to its row in parts.txt"
        done
    done
}
# A pattern without a file is left over from a renamed one.
check_patterns() {
    local files file word pattern
    mapfile -t files < <(git ls-files -co --exclude-standard)
    while read -r word; do
        paths_of[@one]=
        add_paths @one "$word"
        pattern=${paths_of[@one]#|}
        # shellcheck disable=SC2053
        for file in "${files[@]}"; do [[ $file != $pattern ]] || continue 2; done
        wrong "no file matches $word in parts.txt"
    done < <(table_rows | sed 's/ = .*//' | tr -s ' ' '\n' | grep / | sort -u)
}
# A long form replaces its short one, which would hide a situation that was renamed.
check_short_forms() {
    local name situation known
    for name in "${!longer_of[@]}"; do
        [ "${kind_of[$name]}" = site ] && known=$(situations_of "$name") || continue
        for situation in ${command_of[$name]#*.sh}; do is_in "$situation" "$known" || wrong "$name names $situation, which does not exist"; done
    done
}
check_rows
check_patterns
check_short_forms
for name in "${without_row[@]}"; do wrong "${script[$name]} has no row in parts.txt"; done
equals "$(script=([new]=new.sh); find_scripts() { :; }; table_rows() { :; }; without_row=(); read_table; echo "${without_row[*]} ${run_of[new]}")" "new all"

# --- The budget. A cold run of ci must end within 45 minutes, so its estimate must be at most 40.

# of_run RUN COMMAND...: runs the command with the parts of that run
of_run() (want_run "$1"; complete_choice; "${@:2}" "${wanted[@]}")
budget=2400 estimate=$(of_run ci cold_seconds)
echo "ci takes about $estimate s of its $budget s"
[ "$estimate" -le $budget ] || wrong "ci is $((estimate - budget)) s over its budget; move a script from ci to all in parts.txt"
equals "$(add_part fio one ci script 100; add_part fio two ci alone 100; of_run ci cold_seconds)" $((estimate + 150))
for name in lint core tests verdicts mount cluster manual-short; do is_in_run $name ci || wrong "ci must keep $name"; done
for name in "${!script_of[@]}"; do
    [[ ${command_of[$name]} != *@(DEBIAN=sid|LINUX=newest)* ]] || ! is_in_run "$name" ci || wrong "$name uses Debian unstable; move it to all in parts.txt"
done

# --- Packages.

# sourced_by FILE...: prints the files, and all that they always source
sourced_by() {
    local more
    printf '%s\n' "$@"
    mapfile -t more < <(sed -nE 's,^(\w+=\S+ )?\. "(\$here|\$\(dirname "\$0"\)/\.\.)/([a-z/-]+\.sh)".*,integration/real/\3,p' "$@" | grep -v /lib.sh)
    [ ${#more[@]} = 0 ] || sourced_by "${more[@]}"
}
# undeclared PART: prints each program that its script or a situation needs, and that its packages lack
undeclared() {
    local files package program
    # Every Debian has the first two lines. The third has the build's tools, and one that Debian lacks.
    local known='apt apt-get awk cmp dpkg-deb sha256sum shred'
    known+=' blkid fallocate findmnt flock fsfreeze fstrim nsenter runuser setpriv taskset unshare wipefs'
    known+=' cargo cc git rustc micromamba'
    for package in ${packages_of[$1]:-}; do known+=" ${files_of[$package]}"; done
    mapfile -t files < <(compgen -G "${script_of[$1]%.sh}/*.sh")
    for program in $(sourced_by "${script_of[$1]}" "${files[@]}" | xargs sed -n ':a; /\\$/{ N; s/\\\n//; ba }; s/^ *need //p'); do
        [[ $program == *'$'* ]] || is_in "$program" "$known" || echo "$program"
    done
}
for name in "${!script_of[@]}"; do
    for program in $(undeclared "$name"); do wrong "$name needs $program; add its %PACKAGE to the row in parts.txt"; done
done
equals "$(packages_of[mount]=${packages_of[mount]//user-mode-linux/}; undeclared mount)" linux.uml
equals "$(packages_for "${parts[@]}" | xargs)" "$(printf '%s\n' "${!files_of[@]}" | sort | xargs)"
! grep -E '^[a-z].*([-/][0-9]|[0-9]\.[0-9])' integration/runner/packages.txt || wrong "packages.txt names a version"
! git grep -E '/usr/lib/(postgresql/|python3\.)[0-9]' -- 'integration/*.sh' 'integration/*.py' || wrong "a script has a path with a version"
equals "$(of_run default packages_for | xargs)" "iproute2 nftables openssl procps python3 sqlite3"
equals "$(want_named audit/revert; packages_for audit.revert)" "$(packages_for audit)"
equals "$( (add_paths @one %unknown) 2> /dev/null; echo $?)" 2
(
    . integration/runner/machine.sh
    . integration/runner/commands.sh
    files_of+=([present]='sh /bi*/sh' [absent]='sh /no*/file') packages_of+=([links]='present absent' [tests]=absent)
    equals "$(run links; echo $?)" $'SKIP: missing packages: absent\n77'
    has_packages tests || wrong "one missing package skips all Rust tests"
    apt-get() { ! is_in update "$@" && ! is_in gone "$@" && echo "${*: -1}"; }
    equals "$({ apt_install a gone b 2>&1; echo $?; } | xargs)" "a b not installed: gone 1"
)

# --- Skips.

# Root in a container: the scripts that enter namespaces of their own must skip before they try.
mkdir "$work/container"
printf '#!/bin/sh\necho 0\n' > "$work/container/id" && chmod +x "$work/container/id"
printf '#!/bin/sh\nexit 1\n' > "$work/container/unshare" && chmod +x "$work/container/unshare"
for file in $(grep -lE 'exec (env \S+ )?unshare' integration/soak.sh integration/real/*/*.sh); do
    is_in "$file" "${script[@]}" || continue
    output=$(PATH=$work/container:$PATH "$file" 2>&1)
    [[ $?:$output == '77:SKIP: root may not mount'* ]] || wrong "$file is not skipped in a container: $output"
done
(
    . integration/runner/report.sh
    . integration/runner/commands.sh
    logs=$work
    printf ' SKIP [ ] integration::faults %s\n' '[needs nft] links::in' '[needs nbdkit] disks::out' full::out > "$logs/tests-short.log"
    echo ' Summary [1s] 1 test run: 1 passed, 3 skipped' >> "$logs/tests-short.log"
    equals "$(suite tests-short 1 0 | grep ^skipped)" "skipped: links::in (needs nft)"
)
install -D .ci/run "$work/ci/.ci/run" && mkdir "$work/ci/integration"
printf '#!/bin/sh\necho "$1"\n' > "$work/ci/integration/test.sh" && chmod +x "$work/ci/integration/test.sh"
ci_code() { EXPECTED_SKIPS='' "$work/ci/.ci/run" "$1" > /dev/null 2>&1; echo $?; }
equals "$(ci_code 'passed: mount (1 s)') $(ci_code 'skipped: mount (needs root)')" "0 1"

# --- The choice.

sorted() { printf '%s\n' "$@" | sort | xargs; }
choice() ("$@"; complete_choice; sorted "${wanted[@]}")
# chooses PATH PART|!PART...
chooses() {
    local chosen name
    chosen=$(choice want_affected "$1")
    for name in "${@:2}"; do
        if is_in "${name#!}" "$chosen"; then [[ $name != !* ]]; else [[ $name == !* ]]; fi || wrong "$1 must choose $name, but chooses: $chosen"
    done
}
for path in 'a new file' tools/src/verbs/new/mod.rs integration/test.sh integration/real/lib.sh; do
    equals "$(choice want_affected "$path")" "$(choice want_run ci)"
done
chooses tools/web/src/view.rs build compile lint tests-verbs web web-move !tests !core !manual-short
chooses tools/protect/src/protect/restore/plan.rs restore fire manual-short !protect
chooses tools/protect/src/protect/plan/revert.rs tests-verbs protect protected manual-short !repository !twin-short !tests !fio
chooses tools/protect/src/files/edits.rs tests-verbs protected !fio
chooses tools/service/src/rollout/plan.rs tests adjust-all paths-short !web !fio !kernel !core
chooses nbd-server/quorum/src/lib.rs core tests mount !web
equals "$(crate_dirs quorum | xargs)" "nbd-server/quorum replicator"
! is_in tools/testing "$(crate_dirs repl-base | xargs)" || wrong "a crate of the tests counts as a part of the programs"
equals "$( (add_paths @one +gone) 2> /dev/null; echo $?)" 2
chooses tools/service/src/failover/tests.rs tests-unit !tests !service
chooses tools/supervisor/src/lease.rs core tests verdicts twin !twin-short !fio
chooses tools/supervisor/src/provider.rs cloud
chooses replicator/src/lib.rs core tests mount cluster manual-short !fio !twin-short !oldest
chooses replicator/src/replica/copies/resync.rs resync full flips
chooses replicator/src/wire/mod.rs released-final update-in-call
chooses nbd-server/data-path/src/nbd/transmission.rs fio qemu kernel tests-plain-short
chooses nbd-server/data-path/src/reactor/ring.rs tests-plain oldest soak !tests-plain-short
chooses tools/service/src/failover/declared/run.rs protected audit-short twin-short year-short !protected-short
chooses docs/guides/cloud.md links tests-unit cloud !lint
chooses integration/real/asterisk/protected/new.sh scripts protected !when-idle-short
equals "$(choice want_affected .gitignore)" links
equals "$(choice want_named audit/revert)" "audit.revert build"
for name in audit/typo fire/reboot service/any manual/--list; do equals "$(choice want_named $name 2> /dev/null; echo $?)" 2; done
equals "$( (add_part gone gone ci script 1) 2> /dev/null; echo $?)" 2
! is_in twin-short "$(choice want_run all)" || wrong "all has a short form beside its long one"
equals "$(SWEEP=2 choice want_run ci)" "$(choice want_run ci)"

changes() (find_changes "$@" > /dev/null 2>&1; IFS=,; echo "${changed_paths[*]}")
commit() { git add -A && git -c user.name=test -c user.email=test@example.org commit -qm test; }
git init -q -b main "$work/repo" && cd "$work/repo" || exit 1
echo a > old && echo b > edited && commit && git branch topic
touch theirs && commit && git checkout -q topic
git mv old renamed && commit && echo c > edited && touch 'new ü'
equals "$(changes)" "edited,new ü"
equals "$(changes main)" "edited,old,renamed,new ü"
equals "$(changes HEAD~..HEAD)" "old,renamed"
equals "$(changes mian; echo $?) $(changes a..b; echo $?)" "2 2"
git branch -q -u main
equals "$(changes)" "edited,old,renamed,new ü"

# --- The schedule.

# schedule FAILING-PART PART...: prints the last line of a run, and logs the running parts at each start
schedule() (
    logs=$work failing=$1 wanted=("${@:2}")
    . "$root/integration/runner/report.sh"
    . "$root/integration/runner/schedule.sh"
    run() { [ "$1" != "$failing" ] || ! printf '%s\n' 'FAILED: why' 'a log' 'FAILED: why'; }
    say() { sorted "$1" "${!running[@]}" >> "$work/starts"; }
    : > "$work/starts"
    sort_wanted quickest
    run_wanted > /dev/null
    repeat_failures > "$work/repeated"
    echo "$passed passed, $failed failed"
)
equals "$(schedule fio manual pbx fio copy qemu build)" "5 passed, 1 failed"
equals "$(paste -sd , "$work/repeated")" "FAILED: fio,    FAILED: why"
equals "$(paste -sd , "$work/starts")" "build,qemu,copy qemu,copy fio qemu,pbx,manual"
equals "$(schedule build build compile lint fio tests)" "1 passed, 1 failed"
equals "$(schedule tests build tests kernel mount)" "3 passed, 1 failed"

# --- Ports.

# given_ports CALLS COUNT: prints each port that so many calls of free_ports give to one script
given_ports() (
    . "$root/integration/real/lib.sh"
    T=$(mktemp -d -p "$work")
    is_listening() { [ "$1" = 12007 ]; }
    for _ in $(seq "$1"); do
        first=$(free_ports "$2") || exit
        seq "$first" $((first + $2 - 1))
    done
)
for range in 12000 ''; do equals "$(PORTS=$range given_ports 18 5 | sort -u | grep -cvx 12007)" 90; done
equals "$(PORTS=12000 given_ports 20 7 | grep -c '^120..$')" 140
equals "$(PORTS=12000 given_ports 1 99 2> /dev/null; echo $?)" 1
[ "$(for _ in {1..10}; do PORTS=12000 given_ports 1 1; done | sort -u | wc -l)" != 1 ] || wrong "all runs begin at the same port"

# --- Situations.

mkdir "$work/part" && cd "$work/part" || exit 1
cat > ../part.sh << END
. "$root/integration/real/lib.sh"
. "\$here/situations.sh"
set_up() { eval "\${FAULT:-}"; scratch; echo +site; }
settle() { [ ! -e "\$T/broken" ] || die "the site is broken"; }
run_situations "\$@"
END
printf 'spoils_site # with a reason\necho +spoils\n' > a-spoils.sh
echo 'echo +good' > good.sh
echo 'die wrong' > fails.sh
echo 'touch "$T/broken"' > breaks.sh
echo 'skip "no program"' > skips.sh
situations() { { bash "$work/part.sh" "$@" 2>&1; echo "+exit $?"; } | sed -n 's/^+//p; s,^FAILED: part/,failed ,p; s/^\(skipped\):.*/\1/p' | paste -sd ,; }
equals "$(situations good good a-spoils good)" "site,good,good,spoils,site,good,exit 0"
equals "$(situations)" "site,site,site,good,skipped,site,spoils,failed breaks,failed fails,exit 1"
equals "$(situations skips)" "site,skipped,exit 77"
printf 'has_no_ned\ntrue\n' > mistyped.sh
equals "$(situations mistyped)" "site,failed mistyped,exit 1"
equals "$(situations none)" "exit 2"
equals "$(FAULT='die wrong' situations good) $(FAULT='skip missing' situations good)" "exit 1 exit 77"

[ ! -e "$work/failures" ]
