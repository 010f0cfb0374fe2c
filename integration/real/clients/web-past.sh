#!/bin/bash
# Takes three nodes from their creation through a switch, a freeze and several crashes, under load.
# A real browser must show the true load and history, and a banner that names each fault once.
#
#   SHOTS=DIR integration/real/clients/web-past.sh      keeps screenshots in DIR
. "$(dirname "$0")/../lib.sh"
. "$here/browser.sh"
need_browser
need curl fio script
scratch
shots=${SHOTS:-$T}
mkdir -p "$shots"

# typed LINES: hashes a password on a terminal
typed() { printf '%b' "$1" | script -qec "$bin/replctl web --hash-password anna" /dev/null; }
! typed 'a secret\na secert\n' > "$T/typed.log" || die "a mistyped password has a hash"
password=$(typed 'a secret\na secret\n' | grep -o '"anna" = ".*"') || die "no hash"

port=$(free_ports 3) || exit
touch "$T/asterisk-pbx-b"
MORE_CONFIG="[web]
listen = \"127.0.0.1:$port\"
[web.passwords]
$password
[[web.service]]
name = \"asterisk\"
status = \"test -e $T/asterisk-\$REPLICATOR_NODE || exit 3\"
start = \"echo no licence >&2; exit 1\"" cluster 16MiB data=8MiB
for n in "${names[@]}"; do
    "$bin/replctl" --config "$config" --node "$n" web >> "$T/$n-web.log" 2>&1 < /dev/null &
    at_end "kill $!"
done
wait_for 10 "the page of pbx-c" curl -sfo /dev/null "http://127.0.0.1:$((port + 2))/"

# lacks SELECTOR REGEX: waits until the visible text of the element has no match
lacks() { browser holds "!/$2/.test(document.querySelector('$1').innerText)"; }
# is_near SELECTOR NUMBER: waits until the element begins with that number, give or take a fifth
is_near() { browser holds "Math.abs(parseFloat(document.querySelector('$1')?.textContent) - $2) <= $2 / 5"; }
# write_to NODE: writes 50 times a second, until `end_writes`
write_to() {
    fio --name=load --thread --ioengine=nbd --uri="$(uri "$1" data)" --rw=randwrite --size=8M --rate_iops=50 \
        --time_based --runtime=600 >> "$T/fio.log" 2>&1 < /dev/null &
    writer=$!
}
end_writes() { kill "$writer" 2> /dev/null; wait "$writer"; writer=; }
writer=
# shellcheck disable=SC2016
at_end '[ -z "$writer" ] || end_writes'
now="#charts figcaption strong" newest="#history > .lines > li:nth-child(2)"

start_browser exec
browser open "http://127.0.0.1:$((port + 2))/"
browser login anna wrong
browser see .refused "password is wrong"
browser holds "document.querySelector('#name').value === 'anna' && document.activeElement.id === 'password'"
browser login anna "a secret"
browser see "#verdict h1" "New cluster"
browser see "#verdict pre" "replctl promote"
browser see "#verdict .step code" "replctl help protect"
lacks main "down|degraded|Inconsistent"
browser holds "!document.querySelector('main .bad')"
shot new 1280 800
say "a new cluster is new, and has its next step"

promote pbx-a
write_to pbx-a
is_near "$now" 50
lacks "#charts" "Fullest volume"
end_writes
ctl pbx-a demote || die "no demotion"
promote pbx-b
write_to pbx-b
browser see "#verdict h1" "pbx-b serves"
is_near "$now" 50
is_near "#charts tbody td" 50
browser see "#charts .scale" "0/s"
browser see "#charts .period" "min ago"
shot load 1280 800
end_writes
is_near "$now" 0
say "the load is that of the last seconds, and a switch does not change it"

kill -STOP "${node_pid[pbx-b]}"
browser see "$newest" "pbx-b stopped answering"
# The history omits a state that lasts less than 2 s.
browser holds "Date.now() - new Date(document.querySelector('$newest time').dateTime) > 3000"
kill -CONT "${node_pid[pbx-b]}"
browser see "#history .good" "pbx-b serves again"
browser clean
say "the history ends the outage of a frozen Primary"

rm "$T/asterisk-pbx-b"
browser see ".verdict.warn h1" "asterisk runs on no host"
browser see "[id='service-pbx-b-asterisk']" stopped
browser click "[id='service-pbx-b-asterisk'] summary"
browser click "[id='service-pbx-b-asterisk'] button[value=start]"
browser see "#said" "no licence"
shot stopped-phone 390 844
browser click "#said button"
browser holds "!document.querySelector('#said').checkVisibility()"
touch "$T/asterisk-pbx-b"
say "the banner names a stopped service, and a failed command's message can be closed"

kill9 pbx-a
browser see "#verdict pre" "systemctl start"
lacks "#verdict" "can lose|replctl create"
shot secondary 1280 800
browser click "#verdict summary"
browser see "#verdict" "replctl create"
start pbx-a
browser see "#verdict .health" ok
say "the step that loses data waits behind the one that starts the node"

kill9 pbx-b
browser see "#verdict h1" "Nobody serves"
browser see "$newest" "pbx-b stopped answering"
browser see "#history .head" "Reported by"
browser holds "document.querySelector('#verdict').innerText.match(/no node is Primary/gi).length === 1"
browser holds "[...document.querySelectorAll('#charts tbody tr')].some((row) => parseFloat(row.cells[1].textContent) > 0)"
shot primary 1280 800 dark
say "the history names the dead Primary, and its load stays"

kill9 pbx-a
browser see "$newest" "majority"
browser holds "Date.now() - new Date(document.querySelector('$newest time').dateTime) > 3000"
start pbx-a
browser see "#history" "has recovered"
browser holds "[...document.querySelectorAll('#history li')].find((line) => line.matches('.good, .bad')).matches('.bad')"
shot nobody-phone 390 844
promote pbx-c
browser see "#history .good" "pbx-c serves now"
say "no line is green until a node serves"
