# shellcheck shell=bash disable=SC2154
# The guide's last step: the checks, a move, and a power cut. The service goes where the verdict says.
for n in "${hosts[@]}"; do expect "$n" 0 "replctl check" '^ok  *pacemaker'; done
expect "$standby" 0 "replctl status --all" "^$(block text verdict | sed 's/pbx-[ab]/pbx-./g')$"
expect "$standby" 0 "NO_COLOR=1 script -qec 'replctl status' /dev/null | tee screen && [ \$(wc -l < screen) -le 12 ]" \
    "^pbx is ok: $active serves.*Pacemaker" "$standby: Secondary, UpToDate (this host)"
expect "$active" 0 "replctl can-stop" "the other nodes continue"
run "$standby" "$cluster_shell node standby $active"
wait_for 40 "the service moves" has_left "$active"
expect "$standby" 0 "replctl status --all" "$active is in standby"
follow_status "$standby"
settle
sends_from "$active" 192.0.2.10 || die "$active does not send from the virtual address"

query() { [ -z "${DATABASE:-}" ] || expect "$active" 0 "cd /; runuser -u postgres -- psql -c '$1'" "${@:2}"; }
query "drop table if exists calls; create table calls as select 4711"
# Asterisk does not sync a voicemail. This wait ends before the kernel would write the file by itself.
run "$active" "echo hello > /srv/pbx/voicemail"
wait_for 4 "the voicemail has left the cache" gives "$active" 0 "filefrag -v /srv/pbx/voicemail > extents && ! grep delalloc extents && ! pgrep -x sync"
power_off "$active"
wait_for 40 "another host takes over" has_left "$active"
lost=$active
wait_for 40 "the outage is recorded" gives "$standby" 0 "replctl events --all --readable" \
    "the service moved from $lost to .* after an outage of .*: $lost stopped answering" "pacemaker.service.*replctl ocf): promote: done"
power_on "$lost"
settle
# Only this test has a real journal. The hosts have no ssh.
expect "$active" 0 "tar -xzOf \$(replctl incident)" "repld@pbx.service repld: " "pacemaker.service pacemaker-contr: " "$lost stopped answering"
query "table calls" 4711
expect "$active" 0 "cat /srv/pbx/voicemail" hello
