# shellcheck shell=bash disable=SC2154
# The alerts and the web page name a ban, and a service that starts nowhere.
printf '#!/bin/sh\n{ echo "$@"; env; } >> /run/replicator/alerts\n' > "$T/alert"
for n in "${hosts[@]}"; do put "$n" /usr/local/bin "$T/alert"; done
printf '%s\n' '[notify]' 'command = "/usr/local/bin/alert"' '[web]' 'listen = "127.0.0.1:8080"' 'read = "anyone"' '[web.passwords]' > "$T/storage/more.toml"
on "$standby" "echo a-password-for-this-site | replctl web --hash-password admin" 2> /dev/null | grep admin >> "$T/storage/more.toml"
each "grep -q notify /etc/replicator/pbx.toml || cat /mnt/backup/more.toml >> /etc/replicator/pbx.toml
    rm -f /run/replicator/alerts; replctl adjust && systemctl restart replicator-web@pbx"
page_text="python3 -c 'import urllib.request as r; print(r.urlopen(\"http://127.0.0.1:8080/\").read())' | sed 's/<[^>]*>//g'"
is_told() { gives "$active" 0 "cat /run/replicator/alerts" "$@" && gives "$active" 0 "$page_text" "$@"; }

for n in "${others[@]}"; do run "$active" "crm_resource --ban -r g_pbx -N $n"; done
wait_for 20 "the ban is told" is_told degraded "g_pbx is banned from $standby" "crm_resource --clear"
run "$active" "chmod -x /usr/local/bin/writer && systemctl kill asterisk"
wait_for 30 "the outage is told" is_told "is down" "asterisk has a fail count of .* on $active" "crm_resource --cleanup"
run "$active" "chmod +x /usr/local/bin/writer && systemctl reset-failed"
follow_status "$active"
wait_for 30 "the repair is told" gives "$active" 0 "cat /run/replicator/alerts" "pbx is ok, was"
