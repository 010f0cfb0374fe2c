#!/bin/bash
# Tests "replctl undo" and the web page's time line: marks, the gap of a resync, a stopped node and
# a node without undo.
. "$(dirname "$0")/../lib.sh"
need /usr/bin/python3 nbdcopy curl
scratch

port=$(free_ports 3) || exit
ENCRYPTED=1 MORE_CONFIG="[undo]
size = \"64MiB\"
[web]
listen = \"127.0.0.1:$port\"
read = \"anyone\"
[web.passwords]
$(echo "a secret" | "$bin/replctl" web --hash-password anna)" cluster 16MiB data=4MiB
promote pbx-a

# lists NODE CONDITION: whether the Python condition holds for the nodes a, b and c, as NODE lists them
lists() {
    ctl "$1" undo --json > "$T/list.log" && /usr/bin/python3 -Sc '
import json, sys
a, b, c = json.load(sys.stdin)["nodes"]
marks = lambda node: [mark["name"] for mark in node.get("marks", [])]
sys.exit(not eval(sys.argv[1]))' "$2" < "$T/list.log"
}
overwrite() { head -c 4M /dev/urandom > "$T/random" && nbdcopy "$T/random" "$(uri pbx-a data)" || die "nbdcopy"; }
mark() { ctl pbx-a mark "$1" >> "$T/mark.log" 2>&1; }

overwrite
wait_for 30 "all nodes have points" lists pbx-b 'all(n["state"] == "saving" and n["hourly"]["points"] for n in (a, b, c))'
wait_for 30 "the feature level allows a mark" mark '<b>büro</b> & co'
wait_for 30 "all nodes list the mark" lists pbx-b 'marks(a) == marks(b) == marks(c) == ["<b>büro</b> & co"]'

kill9 pbx-c
lists pbx-c 'c["state"] == "stopped" and c["marks"] == a["marks"] and c["hourly"]["range"]' || die "the stopped node does not list its files"
lists pbx-a 'c["state"] == "unknown" and c["reason"]' || die "the stopped node is not reported"
say "a stopped node lists its own points"

# More than the journal holds, so that pbx-c needs a resync.
mark missed || die "mark"
for _ in {1..6}; do overwrite; done
start pbx-c
wait_for 60 "pbx-c lists a gap" lists pbx-a 'c.get("gaps") and marks(b)[1:] == ["missed"]'
lists pbx-a 'c["gaps"][-1]["from_ms"] < a["marks"][1]["time_ms"] < c["gaps"][-1]["to_ms"]' || die "the gap does not span the missed mark"
wait_for 30 "the Primary has saved the volume, without a gap" lists pbx-a 'not a["gaps"] and 4 << 20 < a["hourly"]["room"]["used"] < 64 << 20'
ctl pbx-b undo | tee "$T/text.log"
grep -q '^  gap ' "$T/text.log" && grep -q ' pbx-a,pbx-b  *missed$' "$T/text.log" || die "the text lacks the gap or the mark"
ctl pbx-c undo --points | tee "$T/points.log"
grep -qx gap "$T/points.log" && grep -q "hourly  '<b>büro</b> & co'$" "$T/points.log" || die "the list of all points"

sed -i '/^name = "pbx-b"/a undo_size = "none"' "$config"
echo pbx | ctl pbx-b adjust > "$T/adjust.log" 2>&1 || die "adjust"
wait_for 30 "pbx-b has no undo" lists pbx-a 'b["state"] == "off"'

"$bin/replctl" --config "$config" --node pbx-a web > "$T/web.log" 2>&1 < /dev/null &
at_end "kill $!"
page=http://127.0.0.1:$port/
page_has() { curl -sf --noproxy '*' "$page" | grep -qF "$1"; }
for text in '<rect class="gap"' '<bdi>&lt;b&gt;büro&lt;/b&gt; &amp; co</bdi>' '<bdi>missed</bdi>' 'undo is off'; do
    wait_for 30 "the page shows $text" page_has "$text"
done
say "the page shows the gap and the marks"
