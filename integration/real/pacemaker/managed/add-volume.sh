# shellcheck shell=bash disable=SC2154
# A further volume joins the running service, with either shell. The service keeps all that it had.
spoils_site
first=$(block sh crm | adapted | head -n 1)
expect "$active" 0 "$first && ! test -s pbx.crm && crm configure load update pbx.crm" "nothing to load"
expect "$active" 1 "replctl pacemaker --mount data=/srv/other" "already uses the volume data"

for volume in recordings prompts; do
    each "printf '\n[[volume]]\nname = \"$volume\"\nsize = \"64MiB\"\n' >> /etc/replicator/pbx.toml"
done
for n in "${others[@]}" "$active"; do run "$n" "replctl adjust"; done
expect "$active" 1 "replctl pacemaker --mount prompts=/srv/prompts" "has no file system"
steps=$(block sh add | adapted | sed '/^replctl adjust/d; s|/dev/nbd1|/dev/pbx-recordings|')
expect "$active" 0 "set -e; $steps" "restarts address, source, asterisk"
run "$active" "set -e; $(sed 's/recordings/prompts/g; s/> more.crm/--shell pcs > more.sh/; s/^crm .*/sh more.sh/' <<< "$steps")"
is_idle "$active"
settle
run "$active" "set -e; for dir in pbx recordings prompts; do mountpoint /srv/\$dir; done; touch /srv/recordings/kept"
expect "$active" 0 "replctl check" '^ok  *pacemaker'
run "$active" "crm_standby -v on"
wait_for 40 "the service moves" has_left "$active"
expect "$(last_host)" 0 "test -e /srv/recordings/kept && mountpoint /srv/prompts && ip -br address" 192.0.2.10/
