# shellcheck shell=bash disable=SC2154,SC2034
# A revert takes each line back. A plain protect then passes the drill, and gets the recovery later.
spoils_site
[ "$active" = pbx-a ] || { run pbx-a "replctl move pbx-a" && settle; }
connect 1000
run pbx-b "replctl protect --revert --yes"
run pbx-a "replctl protect --revert --yes --now"
await_phones idle 1000 1001
run pbx-a "diff -r stock /etc/freeswitch && ! systemctl cat freeswitch | grep replctl && systemctl is-active freeswitch"

run pbx-a "replctl protect --yes --address $address/24"
run pbx-b "replctl protect --yes"
settle
[ "$(fs 'global_getvar domain')" = 192.0.2.11 ] || die "the mailboxes have another domain"
run pbx-a "replctl drill --yes"
connect 1000
await_status pbx-b "is ok.*1 call on pbx-a; calls would not be recovered"
run pbx-b "grep 'on pbx-a first' <(replctl protect --recover-calls --yes 2>&1)"
run pbx-a "replctl protect --recover-calls --yes --now"
await_status pbx-b "degraded.*another recover_calls"
run pbx-a "! replctl move pbx-b"
run pbx-b "replctl protect --yes"
settle
connect 1000
await_stored_legs 2
power_off pbx-a
are_recovered 1000
