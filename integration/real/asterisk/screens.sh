#!/bin/bash
# Reads the screens on a terminal, from `init` to a revert. For each of five faults, the first four
# lines of `status` must give the cause and the next step. The screens are kept in
# target/test-logs/screens.
# shellcheck disable=SC2154
. "$(dirname "$0")/../lib.sh"
. "$here/asterisk/protected-site.sh"

file=/etc/replicator/pbx.toml

# typed NAME HOST ARGUMENTS: runs replctl on a terminal, answers its question, and sets $screen
typed() {
    screen=$T/screen-$1.log
    : > "$T/typed"
    rm -f "$T/ended"
    # shellcheck disable=SC2094
    until [ -e "$T/ended" ]; do
        if grep -q 'to continue: $' "$T/typed"; then echo pbx && break; fi
        sleep 0.1
    done | {
        on "$2" "NO_COLOR=1 script -qec 'replctl $3' /dev/null" > "$T/typed"
        echo $? > "$T/ended"
    }
    tr -d '\r' < "$T/typed" > "$screen"
    return "$(< "$T/ended")"
}
# matches PATTERN [LINES]: the pattern sees the screen, or its first lines, as one line
matches() { [[ $(head -n "${2:-999}" "$screen" | tr -s '\n ' ' ') =~ $1 ]]; }
# screen_has NAME HOST ARGUMENTS PATTERN [LINES]
screen_has() { typed "${@:1:3}" && matches "${@:4}"; }
expect() { screen_has "$@" || die "$1 fails, or lacks '$4': $(< "$screen")"; }
await() { wait_for 20 "$1 has '$4'" screen_has "$@"; }
lacks() { ! matches "$1" || die "'$1' is in: $(< "$screen")"; }
fits() { [ "$(wc -l < "$screen")" -le "$1" ] || die "more than $1 lines: $(< "$screen")"; }
# fault NUMBER HOST CAUSE STEP
fault() {
    await "fault-$1" "$2" status "^pbx is degraded: pbx-a serves.*$3.* on $4" 4
    fits 24
    say "fault $1"
}

# Replaces the last step of boot_site.
protect_site() {
    local n
    for n in pbx-a pbx-b pbx-w; do install_product $n; done
    run pbx-w "systemctl enable --now repl-witness"
    expect init-a pbx-a "init pbx --node pbx-a=10.0.0.1 --node pbx-b=10.0.0.2 --repl-witness pbx-w=203.0.113.5 --volume data=512MiB --start" \
        "^pbx-a is set up.*--secret.*replctl protect.*Only for a plain disk.*mkfs.ext4"
    await unused-alone pbx-a status "^pbx is not in use.*waits for pbx-b.*replctl init"
    on pbx-a "tail -n 1 /etc/replicator/pbx.secret" | run pbx-b "cat > /run/pasted" || exit
    expect init-b pbx-b "$(grep -o 'init .* --secret.*' "$T/screen-init-a.log") < /run/pasted" "^pbx-b is set up.*replctl status"
    lacks "secret|mkfs|repl-witness add"
    on pbx-a "replctl certs witness" | run pbx-w "repl-witness add" || exit
    await unused pbx-a status "^pbx is not in use: it is new [^[]*.no-primary. on pbx-a.*replctl protect.*replctl promote $"
    run pbx-a "replctl status --all | grep '^pbx is down: the disk is not in use'"

    local protect="protect --address $address/24 --gateway 192.0.2.1"
    expect dry-run pbx-a "$protect --dry-run" "directories = .*The steps"
    expect protect-a pbx-a "$protect" \
        "Moves .*/etc/asterisk.*Stops .*asterisk.service.*act as root.* 1\. Before you continue, remove.* 3\. .*carrier.* 4\. .*:7789.*ends its calls.*to continue.*Left to do.*on pbx-b"
    lacks "directories = |The steps"
    expect protect-b pbx-b protect "^pbx-b can be a standby.*act as root.*to continue.*Left to do.*replctl drill"
    lacks "directories = |The steps"
}

need_site
make_site screens pbx-a pbx-b pbx-w
build_protected_site
await status pbx-a status "^pbx is ok.*pbx-w: Witness.*% full.*last backup.*last drill[^:]*:[^:]*$"
fits 12
await status-all pbx-b "status --all" "^pbx is ok"
fits 12
expect verbose pbx-a "status --verbose" "^pbx on pbx-a: Primary, ok.*epoch.*PEER"
expect help pbx-a --help "A plain disk.*Under Pacemaker.*A protected phone system"
expect check pbx-a check "^pbx-a passes.* warnings: WARN.*\[no-alerts]"
# The file stands in for a module that was installed after the service's start.
if matches "would use nbdfuse"; then
    run pbx-a "touch /dev/nbd0"
    expect check-module pbx-a check "still uses nbdfuse"
    run pbx-a "rm /dev/nbd0"
fi

run pbx-a "printf '[notify]\ncommand = \"/usr/bin/logger\"\n' >> $file"
expect adjust pbx-a "adjust --all" "pbx-b: changed: .notify"
expect check-alerts pbx-a check "^pbx-a passes"
lacks no-alerts
run pbx-a "mkdir /opt/more && sed -i '/^directories = \[/a \"/opt/more\",' $file"
expect adjust-directory pbx-a "adjust --all" "/opt/more.*ends its calls.*to continue"
lacks "directories = |The steps|Moves|network settings"
find_roles

cut_cable pbx-b replication
fault 1 pbx-a "10\.0\.0\..*path-lost" "pbx-.: .*cable"
mend_cable pbx-b replication
find_roles

run pbx-a 'fallocate -l $(($(df --output=avail -m /srv/pbx | tail -n 1) - 25))M /srv/pbx/filler'
fault 2 pbx-b "out of space" "pbx-a: .*(delete|free|grow)"
run pbx-a "rm /srv/pbx/filler"
find_roles

run pbx-b "cp /etc/odbcinst.ini . && echo 'Port = 3307' >> /etc/odbcinst.ini"
fault 3 pbx-a "differ in /etc/odbcinst.ini" "pbx-.: find out which host has the right version"
matches "apart from the difference below" 1 || die "the outlook has no limit: $(< "$screen")"
run pbx-b "cp odbcinst.ini /etc/"
find_roles

run pbx-a "replctl service stop"
fault 4 pbx-b "stopped" "pbx-a: .*replctl service start"
run pbx-a "replctl service start"
find_roles

power_off pbx-b
fault 5 pbx-a "pbx-b is down" "pbx-b: switch the host on"
power_on pbx-b
find_roles

run pbx-b "replctl protect --revert --yes"
expect revert pbx-a "protect --revert" "no longer uses the replicated disk"
# After the added directory, the revert leaves the node Primary.
run pbx-a "replctl demote"
for n in pbx-a pbx-b; do
    await reverted $n status "^pbx is not in use: the service is back.* on $n: .*systemctl disable"
done
run pbx-a "systemctl restart repld@pbx"
await reverted pbx-a status "^pbx is not in use: the service is back"
run pbx-b "replctl promote"
await plain pbx-a status "^pbx is ok: pbx-b serves.*volume data: 512 MiB"
fits 12
run pbx-b "replctl demote"
await demoted pbx-a status "^pbx is down: nobody serves"
run pbx-a "replctl protect --yes --address $address/24 && replctl protect --revert --yes"
await reverted pbx-a status "^pbx is not in use: the service is back"
run pbx-a "systemctl stop repld@pbx"
typed stopped pbx-a status
[ $? = 3 ] || die "status has another exit code on a terminal"
say "each screen begins with its result"
