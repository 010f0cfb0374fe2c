#!/bin/bash
# Tests the runner: that parts.txt matches the scripts, the budgets, the packages, which parts a change chooses,
# the results of all, the schedule, skips, the ports, the results of situations, the library's words, and the
# lints of the scripts. It starts no cluster.
# shellcheck disable=SC2034,SC2317
set -u
cd "$(dirname "$0")/../.." || exit 1
export SWEEP=1 LC_ALL=C
unset AT_ONCE TEST_SKIPS_FILE
. integration/runner/table.sh
. integration/runner/changed.sh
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
    for name in ${shorter_of[$1]:-}; do has_path "$name" "$2" && return; done
    return 1
}
# sourced_by FILE...: prints the files, and all that they always source
sourced_by() {
    local more
    printf '%s\n' "$@"
    mapfile -t more < <(sed -nE 's,^(\w+=\S+ )?\. "(\$here|\$\(dirname "\$0"\)/\.\.)/([a-z/-]+\.sh)".*,integration/real/\3,p' "$@" | grep -v /lib.sh)
    [ ${#more[@]} = 0 ] || sourced_by "${more[@]}"
}
check_rows() {
    local name file files verb verbs='backup|certs|demo|drbd|dump|init|ocf|protect|restart|restore|rewind|verify|web'
    for name in "${!script_of[@]}"; do
        files=("${script_of[$name]}")
        ! has_situation_files "$name" || for file in $(situations_in "$name"); do files+=("${files[0]%.sh}/$file.sh"); done
        for file in $(sourced_by "${files[@]}"); do
            has_path "$name" "$file" || wrong "$name sources $file; add that to its row in parts.txt"
        done
        [ "${run_of[$name]}" != changed ] || continue
        for file in $(named_files "${script_of[$name]}"); do
            # The runner chooses all of ci. Nearly every commit has the changelog, which tests/docs.rs checks.
            [[ -f $file && $file != @(integration/runner/*|CHANGELOG.md) ]] || continue
            [[ ${run_of[$name]} != @(all|release) || $file == integration/* ]] || continue
            covers "$name" "$file" || wrong "$name reads $file; add that to its row in parts.txt"
        done
        [[ ${run_of[$name]} != @(all|release) && -z ${longer_of[$name]:-} ]] || continue
        for verb in $(grep -v '^ *#' "${script_of[$name]}" | grep -oE "(replctl|\bctl \S+) ($verbs)\b" | sed 's/.* //' | sort -u); do
            case $verb in
                drbd) file=tools/replctl/drbd/src ;;
                web) file=tools/web/src ;;
                backup | protect | restore) file=tools/manager/protect/src/${verb/restore/protect/restore} ;;
                *) file=tools/replctl/src/verbs/$verb ;;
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
# A row's situations must exist, and all must run each one.
check_situations() {
    local name situation known
    local -A known_by=() run_by=()
    for name in "${!script_of[@]}"; do
        known=${known_by[${script_of[$name]}]=$(situations_of "$name")}
        [ -n "$known" ] || continue
        for situation in ${command_of[$name]#*.sh}; do
            [[ $situation == --* ]] || is_in "$situation" "$known" || wrong "$name names $situation, which does not exist"
        done
        ! is_in_run "$name" all || run_by[${script_of[$name]}]+=" $(situations_in "$name")"
    done
    for name in "${!run_by[@]}"; do
        for situation in ${known_by[$name]}; do is_in "$situation" "${run_by[$name]}" || wrong "no part of all runs $situation of $name"; done
    done
}
check_rows
check_patterns
check_situations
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
    [[ ${command_of[$name]} != *@(DEBIAN|LINUX|RESTIC|COMPOSE|LAYOUT)=* || ${run_of[$name]} == release ]] ||
        wrong "$name is a variant; give it the run release in parts.txt"
done

# --- Packages.

# undeclared PART: prints each program that its script or a situation needs, and that its packages lack
undeclared() {
    local files package program
    # Every Debian has the first two lines. The third has the build's tools, and one that Debian lacks.
    local known='apt apt-get awk cmp dpkg-deb sha256sum shred'
    known+=' blkdiscard blkid fallocate findmnt flock fsfreeze fstrim nsenter runuser script setpriv taskset unshare wipefs'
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
equals "$(of_run default packages_for | xargs)" "iproute2 nftables openssl procps python3 sqlite3 xz-utils"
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
for path in 'a new file' tools/replctl/src/verbs/new/mod.rs integration/test.sh; do
    equals "$(choice want_affected "$path")" "$(choice want_run ci)"
done
chooses tools/web/src/view.rs build compile lint tests-verbs web web-move !tests !core !manual-short !web-picture
chooses tools/manager/protect/src/protect/restore/plan.rs restore fire-short repository-short manual-short !fire !restore-current !protect-short
chooses tools/manager/protect/src/protect/plan/revert.rs tests-verbs protect-short protected-short manual-short !protect !twin-short !tests !fio
chooses tools/manager/protect/src/files/edits.rs tests-verbs protected-short !fio
chooses tools/manager/operate/src/rollout/plan.rs tests adjust-all-short paths-short !adjust-all !web !fio !kernel !core
chooses tools/pacemaker/src/reporter.rs managed-short cluster !managed !managed-13
chooses tools/replctl/volume/src/hiding/rules.rs hiding
chooses nbd-server/cluster/quorum/src/lib.rs core tests mount !web
equals "$(crate_dirs quorum | xargs)" "nbd-server/cluster/quorum replicator"
! is_in tools/replctl/testing "$(crate_dirs repl-base | xargs)" || wrong "a crate of the tests counts as a part of the programs"
equals "$( (add_paths @one +gone) 2> /dev/null; echo $?)" 2
chooses tools/manager/failover/src/tests.rs tests-unit !tests !service
chooses tools/manager/supervisor/src/lease.rs core tests verdicts twin-short !twin !fio
chooses tools/manager/supervisor/src/provider.rs cloud-short
chooses replicator/src/lib.rs core tests mount cluster manual-short !fio !twin-short !oldest
chooses replicator/src/replica/copies/resync.rs resync full flips
chooses replicator/src/wire/mod.rs released update-in-call !managed-update
chooses nbd-server/nbd/src/transmission.rs fio qemu kernel tests-plain-short
chooses nbd-server/data-path/src/reactor/ring.rs tests-plain-short oldest !soak
chooses tools/manager/failover/src/declared/run.rs protected-short audit-short twin-short year-short !protected
chooses docs/guides/cloud.md links tests-unit named-blocks cloud-short !lint
chooses docs/guides/operate.md manual
equals "$(choice want_affected .gitignore)" "links named-blocks"

# A changed script runs whole, and a variant only for its own files.
chooses integration/real/restore/fire.sh scripts fire !fire-short
chooses integration/real/asterisk/asterisk.sh asterisk !asterisk-13
chooses integration/real/machine-debian.sh asterisk-13 !managed-13
chooses integration/soak.sh soak
chooses integration/real/cluster-faults.sh cluster !vendors
chooses integration/real/asterisk/events.sh twin
chooses integration/real/pacemaker/managed-site.sh managed-short !managed-kernel
# A helper chooses one user for each kind of host.
scripts_for() (want_affected "$1"; for name in "${wanted[@]}"; do is_lint "$name" || echo "${host_of[$name]:-nodes}"; done | sort | xargs)
equals "$(scripts_for integration/real/machines.sh)" "asterisk audit emulator guest-machine machines managed"
equals "$(scripts_for integration/real/lib.sh)" \
    "asterisk audit bare console drbd emulator guest guest-machine machines managed nodes pacemaker systemd-guest"
# Changed situations share a site, and have the settings of their part.
situations_for() (want_affected "${@:2}"; is_in "$1" "${wanted[@]}" && echo ${command_of[$1]})
folder=integration/real/asterisk/offer
equals "$(situations_for offer.changed $folder/{idle,known}.sh)" "$folder.sh idle known"
folder=integration/real/pacemaker/managed
equals "$(situations_for managed-update.changed $folder/update.sh)" "LAYOUT=kernel RELEASED=0d4d2a5f $folder.sh update"
chooses $folder/deleted.sh scripts !managed.changed !managed-short

# within_budget PATH...: prints the run's lines about the parts that it leaves out
within_budget() (
    want_affected "$@"
    complete_choice
    [ "$(cold_seconds "${wanted[@]}")" -le 3600 ] || wrong "changed takes over an hour for $1" >&2
    for name in "${parts[@]}"; do
        is_in "$name" "${wanted[@]}" || is_included "$name" "${wanted[@]}" || [ -n "${left_out[$name]:-}" ] || ! can_affect "$1" "$name" ||
            wrong "$1 affects $name, which neither runs nor is named" >&2
    done
    print_left_out
)
equals "$(within_budget replicator/src/replica/node/turn.rs)" ""
equals "$(within_budget integration/real/machines.sh | grep -c budget)" 0
[[ $(within_budget docs/guides/pacemaker.md) == *'short forms run instead: managed'$'\n'*'or soaks: managed-13'* ]] || wrong "a guide's long parts are not named"
# Every script, and one file from each folder of the product, stand for a change of everything.
mapfile -t product < <(git ls-files replicator nbd-server tools | awk -F / '!/tests/ && !seen[$1, $2, $3, NF > 4 ? $4 : "", NF > 5 ? $5 : ""]++')
[[ $(within_budget "${product[@]}" "${script[@]}" integration/test.sh) == *'do not fit into the budget: '* ]] || wrong "a change of everything leaves nothing out"
# The short forms keep their place when all of the product has changed.
chosen=$(choice want_affected "${product[@]}")
for name in managed-short fire-short protect-short twin-short; do is_in $name "$chosen" || wrong "a change of the whole product lacks $name"; done
is_in protected-short "$(choice want_affected tools/manager/protect/src/files/edits.rs "${script[@]}")" || wrong "changed scripts displace the tests of the code"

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

# --- The results of all.

# run_all FAILING-PART: prints the parts that run, the older results, and the counts
run_all() (
    target=$work/target logs=$work failing=$1 only_prints='' fresh=${FRESH:-}
    . "$root/integration/runner/report.sh"
    . "$root/integration/runner/results.sh"
    wanted=(build fio qemu web links)
    keep_valid_results > /dev/null
    echo "${wanted[*]}"
    for name in "${wanted[@]}"; do
        touch "$logs/$name".{log,time,skips}
        [ "$name" != qemu ] || echo "qemu (a check)" > "$logs/$name.skips"
        [ "$name" != "${STOP_AT:-}" ] || exit
        [ "$name" != "${EDIT_IN:-}" ] || echo edit >> "integration/real/clients/$name.sh"
        [ "$name" != "$failing" ]
        count_and_record "$name" 1 $? > /dev/null
    done
    count_kept_parts > "$work/kept"
    sed -E 's/ and scripts of [^:]*//' "$work/kept"
    echo "$passed passed, $failed failed, $skipped skipped"
)
all_says() { run_all "$@" | paste -sd ';'; }
mkdir -p integration/real/clients tools/web/src
equals "$(STOP_AT=web all_says none)" "build fio qemu web links"
equals "$(all_says web)" "build web links;skipped: qemu (a check);4 passed, 1 failed, 1 skipped"
equals "$(all_says none)" "build web;skipped: qemu (a check);5 passed, 0 failed, 1 skipped"
echo fix > tools/web/src/view.rs
equals "$(all_says none)" "build web links;skipped: qemu (a check);older results, with the build: fio qemu;5 passed, 0 failed, 1 skipped"
echo fix > integration/real/lib.sh
equals "$(EDIT_IN=fio all_says none)" "build fio qemu web links;5 passed, 0 failed, 1 skipped"
rm integration/real/clients/fio.sh
equals "$(run_all none | sed -n 1p && STOP_AT=build SWEEP=2 run_all none)" $'build fio links\nbuild fio qemu web links'
run_all none > /dev/null
(target=$work/target failed_parts=(qemu.changed); . "$root/integration/runner/results.sh"; forget_failed_parts)
equals "$(run_all none | sed -n 1p)" "build qemu"
equals "$(STOP_AT=build FRESH=yes run_all none)" "build fio qemu web links"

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

# --- The library's words.

# ends_with COMMAND: prints "yes" or "no" for a command that returns, and "ended" if it ends the test
ends_with() (
    . "$root/integration/real/lib.sh"
    T=$(mktemp -d -p "$work")
    ctl() { printf 'pbx is ok: %s\n  serves\n' "$1"; [ "$2" = status ]; }
    (if eval "$1" > /dev/null 2>&1; then echo yes; else echo no; fi) 2> /dev/null | grep . || echo ended
)
while IFS='|' read -r expected command; do equals "$command: $(ends_with "$command" < /dev/null)" "$command: $expected"; done << 'END'
yes|on a true
no|on a false
yes|run a true
ended|run a false
no|try a false
ended|accepted a false
yes|refused a "is ok" "replctl promote"
ended|refused a "is down" "replctl promote"
ended|refused a "is ok" "replctl status"
yes|does 1 a promote && has_output "^pbx" serves && expect_output "^ +serves$" && expect_text "ok: a"
ended|does 0 a promote
no|try a "echo one" && has_output one two
ended|try a "echo one" && expect_output one two
ended|try a "echo one" && expect_text o.e
yes|shows a "replctl promote" "^pbx is ok: a$"
no|shows a "replctl status" "a.*serves"
yes|says a "ok: ? serves" && status_has b "" "^pbx is ok: b serves" ok
no|says a "is down"
no|status_has a --all ok down
END

# --- The lints of the scripts, on a copy with one fault at a time.

mkdir "$work/copy" && (cd "$root" && git ls-files -z -co --exclude-standard docs '*.md' '*.toml' integration/real integration/*.sh benches/real tools ':!tools/*.rs' |
    tar -c --null --ignore-failed-read -T - 2> /dev/null) | tar -xC "$work/copy" && cd "$work/copy" || exit 1
# finds LINT EDIT MESSAGE...: the lint must print each message after the edit
finds() {
    local output message
    eval "$2" || wrong "cannot make the faults for $1"
    output=$(/usr/bin/python3 -B "$root/integration/runner/$1.py" "$PWD" 2>&1) && wrong "$1 passes after: $2"
    for message in "${@:3}"; do [[ $output == *$message* ]] || wrong "$1 does not say: $message"; done
}
/usr/bin/python3 -B "$root/integration/runner/word_lint.py" || wrong "a script breaks a rule of the library"
finds manual_lint "sed -i 's/^.\\{3\\}sh init/&s/' docs/guides/asterisk.md
    sed -i 's/^.\\{3\\}text fire/&s/' docs/guides/restore.md
    sed -i 's/^#* Blocks are damaged/&!/' docs/guides/recovery.md
    sed -i 's/^#* Replace the secret/&!/' docs/guides/security.md
    sed -i 's/^## Encrypt a host/&!/' docs/guides/luks.md
    sed -i 's/^## Restore a whole volume/&!/' docs/guides/images.md
    rm integration/real/protect/interrupt docs/guides/cloud.md" \
    'guide.sh:*asterisk.md has no block ???sh init' 'fire.sh:*restore.md has no block ???text fire' 'recovery.sh:*under "Blocks are damaged"' \
    'manual.sh:*security.md has no*"Replace the secret"' 'luks.sh:*has no 5. block under "Encrypt a host"' 'kernel.sh:*no heading "## Restore a whole' \
    'protect.sh:*no file integration/real/protect/interrupt' 'steps.sh:*no file *cloud.md' 'restore.md: no script reads the block ???text fires'
finds word_lint "cd integration/real && echo 'on() { :; }' >> clients/fio.sh && echo 'function power_on { :; }' >> clients/copy.sh &&
    echo 'both() { :; }' >> asterisk/offer/idle.sh && echo 'within() { :; }' >> kernel/mount-guest.sh && echo 'says() { :; }' >> console.sh &&
    echo 'enter() { :; }' >> pbx/pbx-hosts.sh &&
    echo 'true; try() { :; }' >> clients/tls.sh && printf 'on a \"b && c\"\\ntrue\\n' >> clients/web.sh &&
    echo 'for n in a; do ! shows a b c; true; done' >> clients/tools.sh &&
    printf 'says pbx-a down\\ntrue\\necho \"[[node]]\"\\n' >> clients/qemu.sh && cd ../.." \
    'fio.sh:*words.sh defines on;' 'copy.sh:*machines.sh defines power_on' 'idle.sh:*protected-site.sh defines both' 'mount-guest.sh:*defines within' \
    'console.sh:*defines says' 'pbx.sh:*both define enter' 'qemu.sh:*says only returns a code' 'qemu.sh:*use print_config' \
    'tls.sh:*defines try' 'web.sh:*on only returns a code' 'tools.sh:*shows only returns a code'

[ ! -e "$work/failures" ]
