# shellcheck shell=bash disable=SC2154
# The standbys lack the NBD client, the unit or the agents. Their check and the verdict name that,
# can-stop refuses, and after the installation the printed steps are enough.

# lack FILE WORDS: the refresh is the probe of a host that has just joined
lack() {
    local n
    for n in "${others[@]}"; do run "$n" "mv $1 /root/away && systemctl daemon-reload && crm_resource --refresh --node $n"; done
    is_idle "$active"
    expect "$standby" 0 "replctl check" "$standby lacks $2.*service-unfit"
    [ "$(grep -c "$standby lacks $2" "$T/said.log")" = 1 ] || die "check names the lack twice"
    wait_for 10 "the verdict names $1" gives "$active" 0 "replctl status --all" "^pbx is degraded" "$standby lacks $2"
    ! grep ': wait' "$T/said.log" || die "waiting does not install $1"
    expect "$active" 10 "replctl can-stop"
    for n in "${others[@]}"; do run "$n" "mv /root/away $1 && systemctl daemon-reload"; done
    follow_status "$active"
}
undisturbed lack /usr/bin/nbdfuse "the program nbdfuse"
undisturbed lack /etc/systemd/system/asterisk.service "the unit asterisk.service"
undisturbed lack /usr/local/bin/writer "the program writer"
undisturbed lack /usr/lib/ocf/resource.d/replicator/nbd "the agent .*/replicator/nbd"

say "too few instances of the clone are no reason to wait"
limit_clone() {
    run "$active" "crm_resource --meta -r ms_repl -p clone-max -v 1"
    is_idle "$active"
    expect "$active" 10 "replctl can-stop --wait 600" "because it has clone-max=1"
    follow_status "$active"
}
undisturbed limit_clone
run "$active" "crm_resource --meta -r ms_repl -d clone-max"
