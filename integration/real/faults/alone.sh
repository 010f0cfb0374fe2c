#!/bin/bash
# Tests the procedure of docs/guides/recovery.md for the loss of two hosts of three. The survivor is
# promoted by force and must have all data. It then admits one host with new disks, and one that
# discards its old data.
. "$(dirname "$0")/../lib.sh"
need nbdcopy cmp
scratch
cluster 64MiB data=64MiB
promote pbx-a
head -c 64M /dev/urandom > "$T/image"
nbdcopy "$T/image" "$(uri pbx-a data)" || die "nbdcopy"
wait_for 30 "pbx-b has caught up" caught_up pbx-b pbx-a
kill9 pbx-a
kill9 pbx-c
say "pbx-b alone"
ctl pbx-b promote --timeout 2 2> /dev/null && die "promoted without a majority"
echo pbx | ctl pbx-b promote --force || die "promote --force"
nbdcopy "$(uri pbx-b data)" "$T/back" || die "nbdcopy"
cmp "$T/image" "$T/back" || die "pbx-b has other data"

say "the others are back with what they had: a majority of two that nobody is to start by himself"
start pbx-a
start pbx-c
left_behind() { ctl "$1" status 2> /dev/null | grep -q "another history" && ctl "$1" status | grep -q "$2.* Connected"; }
wait_for 30 "pbx-a knows both" left_behind pbx-a pbx-c
wait_for 30 "pbx-c knows both" left_behind pbx-c pbx-a
for n in pbx-a pbx-c; do
    ctl $n ocf monitor --started | grep -qx "score none" || die "$n says that it is fit to be promoted"
    "$bin/repl-fence" --config "$config" --node $n fence pbx-b --timeout 5 2> /dev/null && die "$n says that it has fenced pbx-b"
done

say "pbx-a gets new disks, pbx-c keeps its old ones"
kill9 pbx-a
rm -r "$T/pbx-a/data"
ctl pbx-a create || die "create"
start pbx-a
wait_for 30 "pbx-a answers" answers pbx-a
echo pbx | ctl pbx-c invalidate --force --timeout 5 || die "invalidate --force"
# `replace` fails until the nodes have connected, so retry it.
admitted() { echo "$1" | ctl pbx-b replace "$1" 2> "$T/replace.log"; }
for n in pbx-a pbx-c; do wait_for 60 "$n is admitted" admitted $n; done
stop_cleanly pbx-b
say "all three are one resource again, and equal"
