#!/bin/bash
# Tests the web page of three nodes in a real browser. The page must name the serving node, and
# follow a failover without a reload. Also tests the login, stopping a service from another host,
# the escaping of users' text, and the loss of the page's host. The last part runs behind nginx,
# with many tabs and the back button. Each screenshot also checks the layout.
#
#   integration/real/clients/web.sh
#   SHOTS=DIR integration/real/clients/web.sh      keeps screenshots in DIR
. "$(dirname "$0")/../lib.sh"
. "$here/browser.sh"
. "$here/cluster-page.sh"
need_browser
need curl nbdcopy nginx openssl
scratch
shots=${SHOTS:-$T}
mkdir -p "$shots"

password=$(echo "a secret" | "$bin/replctl" web --hash-password anna) || die "no hash"
port=$(free_ports 5) || exit
touch "$T"/asterisk-pbx-{a,b}
printf 'Phone\tName\tAddress\n100\tFront desk\t10.0.0.100\n101\t<img src=x onerror=alert(1)> "R&D"\t10.0.0.101\n102\t\xe2\x80\xaeksed\t10.0.0.102\n' > "$T/phones"
MORE_CONFIG="[web]
listen = \"127.0.0.1:$port\"
phones = \"test ! -e $T/asterisk-\$REPLICATOR_NODE || cat $T/phones\"
[web.passwords]
$password
[[web.service]]
name = \"asterisk\"
status = \"test -e $T/asterisk-\$REPLICATOR_NODE && echo takes calls || { echo stopped; exit 3; }\"
start = \"touch $T/asterisk-\$REPLICATOR_NODE\"
stop = \"rm $T/asterisk-\$REPLICATOR_NODE\"" cluster 64MiB db=32MiB recordings=256MiB
promote pbx-a

declare -A web_pid=()
serve_page() { "$bin/replctl" --config "$config" --node "$1" web >> "$T/$1-web.log" 2>&1 < /dev/null & web_pid[$1]=$!; }
# The list is read at the end, because the pid of a replaced server may have been reused.
at_end 'kill "${web_pid[@]}"'
for n in "${names[@]}"; do serve_page "$n"; done
page() { case $1 in pbx-a) echo "http://127.0.0.1:$port" ;; pbx-b) echo "http://127.0.0.1:$((port + 1))" ;; *) echo "http://127.0.0.1:$((port + 2))" ;; esac; }
for n in "${names[@]}"; do wait_for 10 "the page of $n" curl -sfo /dev/null "$(page "$n")/"; done

start_browser exec

# --- Access control for viewing and for actions.

curl -s "$(page pbx-c)/" | grep -q 'type="password"' || die "whoever has not logged in sees more than the way in"
expect_403() { [ "$(curl -s -o /dev/null -w '%{http_code}' "$@")" = 403 ] || die "not refused: $*"; }
expect_403 "$(page pbx-c)/live"
expect_403 -H "Origin: http://elsewhere" -d "name=anna&password=a secret" "$(page pbx-c)/login"
expect_403 -d "name=anna&password=a secret" "$(page pbx-c)/login"
expect_403 -H "Origin: $(page pbx-c)" -d "node=pbx-a&service=asterisk&action=stop" "$(page pbx-c)/act"
expect_403 -X POST -d '"facts"' "$(page pbx-c)/node/ask"
browser open "$(page pbx-c)/"
browser type "[name=name]" anna
browser type "[name=password]" wrong
browser click button
browser see .refused "name or password is wrong"
shot login 390 844
browser login "Anna " "a secret"
browser see "#verdict h1" "pbx-a serves"
for line in "failed from 127.0.0.1: wrong password for anna" "accepted from 127.0.0.1: user anna"; do
    grep -q "login $line" "$T/pbx-c-web.log" || die "not logged: login $line"
done
say "who has logged in sees that pbx-a serves"

# --- The page of an uninvolved host shows a failover without a reload.

browser see "#node-pbx-b" asterisk
browser see "#node-pbx-a" Primary
browser see "#phones td" '<img src=x onerror=alert(1)> "R&D"'
browser see "#history" "pbx-a"
shot well 1280 800
shot well-phone 390 844
browser mark
browser click "[id='service-pbx-b-asterisk'] summary"
browser holds "window.menu = document.activeElement"
kill9 pbx-a
browser see "#node-pbx-a .mark" "no answer"
browser see "#verdict .health" down
shot lost 1280 800 dark
shot lost-phone 390 844
promote pbx-b
browser see "#verdict h1" "pbx-b serves"
browser see "#history" "is Primary now"
browser see "#node-pbx-b" Primary
shot failover 1280 800
shot failover-phone 390 844 dark
say "pbx-a was killed and pbx-b promoted, and the page says so"

# --- A service is stopped from another host's page, and its own host records that in the history.

# The menu was opened before the failover, and is still open and focused.
browser holds "menu === document.activeElement && menu.parentNode.open"
browser click "[id='service-pbx-b-asterisk'] button[value=stop]"
browser see "#said" "stop asterisk on pbx-b: done"
[ ! -e "$T/asterisk-pbx-b" ] || die "asterisk was not stopped on pbx-b"
[ -e "$T/asterisk-pbx-a" ] || die "asterisk was stopped on pbx-a, too"
ctl pbx-b events --since 1h | grep -q 'by:"anna (127.0.0.1)" command:"stop asterisk" outcome:done' || die "the history of pbx-b does not say who did that"
browser see "#history" "stop asterisk: done"
browser see "[id='service-pbx-b-asterisk']" stopped
say "a service was stopped, and the history says by whom"

# --- The page shows a resync, and the return to ok.

head -c 256M /dev/urandom > "$T/image"
nbdcopy "$T/image" "$(uri pbx-b recordings)" || die "nbdcopy"
start pbx-a
# Client writes throttle the resync, so that it lasts long enough to appear on the page.
for i in 1 2 3 4; do nbdcopy "$T/image" "$(uri pbx-b recordings)" || die "nbdcopy $i"; done &
writer=$!
browser see "#disk" "resync"
shot resync 1280 800
wait $writer || die "writes during the resync"
browser see "#node-pbx-a .mark" ok
browser see "#history" "the resync of pbx-a is complete"
browser marked
browser clean
say "a resync was seen, and that all is well again"

# --- The host that serves the page is lost.

kill -KILL "${web_pid[pbx-c]}"
wait "${web_pid[pbx-c]}" 2> /dev/null
unset "web_pid[pbx-c]"
browser see "#stale" "No connection to pbx-c"
shot stale 390 844
serve_page pbx-c
browser see .refused "Your session has ended"
say "the page says when it is old"

# --- Behind nginx: with the guide's config, and with nothing but proxy_pass.

openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=pbx.example.com -keyout "$T/pbx-key.pem" -out "$T/pbx.pem" 2> /dev/null ||
    die "no certificate for nginx"
{
    echo "daemon off; master_process off; pid $T/nginx.pid; events {} http { access_log off;"
    for kind in client_body proxy fastcgi uwsgi scgi; do echo "${kind}_temp_path $T/nginx-$kind;"; done
    page=$here/../../docs/guides/web.md block nginx |
        sed "s|listen 443|listen 127.0.0.1:$((port + 3))|; s|/etc/ssl|$T|; s|:9784|:$((port + 2))|"
    echo "server { listen 127.0.0.1:$((port + 4)); location / { proxy_pass $(page pbx-c); } } }"
} > "$T/nginx.conf"
nginx -e stderr -c "$T/nginx.conf" 2>> "$T/nginx.log" < /dev/null &
at_end "kill $!"
wait_for 10 nginx curl -sfo /dev/null "http://127.0.0.1:$((port + 4))/"

guide=https://pbx.example.com:$((port + 3))/cluster/
browser open "$guide"
browser login anna "a secret"
browser see "#verdict h1" "pbx-b serves"
browser click ".account button"
browser see form Password
browser back
browser holds "document.querySelector('[name=password]') && !document.querySelector('#nodes')"
say "the guide's nginx config works, and the back button shows nothing after a logout"

bare=http://pbx.example.com:$((port + 4))/
browser open "$bare"
browser login anna "a secret"
browser see "#verdict h1" "pbx-b serves"
# A browser has six connections to a host for all its tabs.
for _ in 1 2 3 4 5; do browser tab "$bare"; done
browser click "[id='service-pbx-b-asterisk'] summary"
browser click "[id='service-pbx-b-asterisk'] button[value=start]"
browser see "#said" "start asterisk on pbx-b: done"
browser see "[id='service-pbx-b-asterisk']" "takes calls"
say "a command works through a bare proxy_pass with six tabs open"
