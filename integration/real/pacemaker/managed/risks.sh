# shellcheck shell=bash disable=SC2154
# The verdict names what Pacemaker's scheduler cannot see, and its commands end each fault without a restart.

# follow HOST WORDS: waits for that fault, and runs the verdict's commands on HOST
follow() {
    wait_for 90 "the verdict says: $2" gives "$active" 0 "replctl status --all" "^pbx is degraded" "$2"
    run "$1" "set -e; $(sed -n 's/^    \(c[ri][mb]\|systemctl\)/\1/p' "$T/said.log")"
}

say "a server of the service writes a file outside the volume"
# shellcheck disable=SC2016
keep_file_open='mkdir -p /var/lib/voicemail; echo $$ > /sys/fs/cgroup/system.slice/asterisk.service/cgroup.procs; exec 3>> /var/lib/voicemail/index sleep 600'
leak() {
    run "$active" "setsid -f sh -c '$keep_file_open' < /dev/null > /dev/null 2>&1"
    wait_for 90 "check names the file" gives "$active" 0 "replctl check" "has written to /var/lib/voicemail/index.*not-replicated"
    run "$active" "fuser -k /var/lib/voicemail/index"
    follow "$active" "has written to /var/lib/voicemail/index"
}
undisturbed leak

say "systemd would start the service on a standby"
enable_unit() {
    run "$standby" "systemctl enable asterisk && attrd_updater -n seen -U 1"
    follow "$standby" "on $standby, systemd starts asterisk too"
}
undisturbed enable_unit

say "no order keeps the disk until the service has stopped"
lose_order() {
    run "$active" "cibadmin --delete-all --force --xpath //rsc_order"
    follow "$active" "no mandatory order"
}
undisturbed lose_order
run "$active" "crm_resource --meta -r ms_repl -d repl-local"
