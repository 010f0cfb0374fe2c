#!/bin/bash
# Runs FreeSWITCH on a guest with one CPU. A busy thread with the server's highest priority must not
# cost the lease. freeswitch.sh explains FREESWITCH.
. "$(dirname "$0")/../lib.sh"
. "$here/freeswitch/freeswitch-site.sh"

guest=pbx-a boot_stock_site freeswitch-real-time pbx-a pbx-b pbx-w
highest_priority() { on pbx-a "ps -L -C freeswitch -o rtprio=" | sort -n | tail -n 1 | xargs; }
[ "$(highest_priority)" = 99 ] || die "the stock server has priority $(highest_priority), so this test shows nothing"
protect_site --recover-calls
grep -q "caps FreeSWITCH's real-time priority" "$T/commands.log" || die "the plan does not show the cap"
start_phones
find_roles
register udp 1000 1001
# A conference starts further threads.
press "dial 3000" 1000 1001
talk 1000

silences() { grep -cE "silenc(e|ed|ing) |removed $address" "$T/pbx-a/share/journal"; }
before=$(silences) priority=$(highest_priority)
run pbx-a "chrt --fifo $priority bash -c 'while ((SECONDS < 8)); do :; done'"
talk 1000
find_roles
[ "$active $(silences)" = "pbx-a $before" ] || die "a busy thread with priority $priority has cost the lease"
say "a busy thread with the server's priority of $priority does not cost the lease"
