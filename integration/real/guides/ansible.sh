#!/bin/bash
# Runs the playbook of docs/guides/fleet.md with Debian's Ansible, on three hosts with systemd. pbx-a is
# also the controller. The resource is not named pbx, and the script's own commands have no --config.
# shellcheck disable=SC2154,SC2016
. "$(dirname "$0")/../lib.sh"
. "$here/machines.sh"
. "$here/asterisk/installed.sh"
. "$here/cluster-page.sh"

page=$here/../../docs/guides/fleet.md
machines=(pbx-a pbx-b pbx-c)
file=/etc/replicator/office.toml
# Ansible needs UTF-8 and blocking streams. Its most talkative output must not have the secret.
settings="export LC_ALL=C.UTF-8 ANSIBLE_VAULT_PASSWORD_FILE=/root/password ANSIBLE_PIPELINING=1 ANSIBLE_VERBOSITY=3 ANSIBLE_DIFF_ALWAYS=1"

install_package() {
    local n
    offer_package "$@"
    for n in "${@:2}"; do
        run "$n" "DEBIAN_FRONTEND=noninteractive apt-get -qq install --no-install-recommends ./$1/*.deb > /dev/null" < /dev/null
    done
}

set_up() {
    local n
    boot_plain_machines "${machines[@]}"
    for n in "${machines[@]}"; do
        page=$here/../../docs/guides/install.md block toml | run "$n" "install -D -m644 /dev/stdin /etc/replicator/example.toml" || exit
    done
    set_up_ssh "${machines[@]}"
    install_package python3 pbx-b pbx-c
    install_package ansible-core pbx-a
    block ini hosts | sed s/32GiB/64MiB/ | run pbx-a "cat > hosts.ini" || exit
    block jinja template | sed s/1GiB/16MiB/ | run pbx-a "cat > config.toml.j2" || exit
    block yaml playbook | run pbx-a "cat > cluster.yml" || exit
    run pbx-a "echo test > password && $settings && $(block sh secret)" < /dev/null
}

# play RECAP [OPTION...]: runs the playbook. The last line about each host must match RECAP.
play() {
    local n
    try pbx-a "$settings; $(block sh run) ${*:2}" < /dev/null || :
    cat "$T/said.log" >> "$T/ansible.log"
    for n in "${machines[@]}"; do
        has_output "^$n +: .*$1" || die "$n has not ended with $1: $(grep -E '^(TASK|fatal|ERROR|pbx-. +:)|"(msg|std...)":' "$T/said.log")"
    done
}
unchanged="ok=6 +changed=0 +unreachable=0 +failed=0"
# Prints all that a run without changes must keep.
state() {
    local n
    for n in "${machines[@]}"; do
        on "$n" "stat -c '%n %i %y %a' /etc/replicator/*.{toml,secret} && systemctl show -p MainPID repld@office" || die "no state of $n"
    done
}
keeps_state() {
    state > "$T/before"
    "$@"
    state | diff "$T/before" - || die "$* has changed a host"
}
edit() { run pbx-a "sed -i '$2' $1"; }

first_runs() {
    play "ok=6 +changed=4 +unreachable=0 +failed=0"
    keeps_state play "$unchanged"
    wait_for 30 "pbx-a is promoted" on pbx-a "replctl promote"
    await_status pbx-b "^office is ok"
    keeps_state play "$unchanged"
}

changes() {
    edit hosts.ini s/64MiB/96MiB/
    edit config.toml.j2 '$a [policy]\nlease_ms = 2000'
    keeps_state play "changed=1 +unreachable=0 +failed=0" --check
    play "ok=6 +changed=2 +unreachable=0 +failed=0"
    run pbx-a "[ \$(nbdinfo --size 'nbd+unix:///data?socket=/run/replicator/office/nbd.sock') = $((96 << 20)) ]"
    accepted pbx-a "replctl resize data"
    ! has_output "set size" || die "resize asks for the size that the config has"
}

refusals() {
    edit config.toml.j2 s/lease_ms/laese_ms/
    keeps_state play "changed=0 +unreachable=0 +failed=1"
    expect_output "did you mean .*lease_ms"
    edit config.toml.j2 's/laese_ms/lease_ms/; s,/var/lib/replicator/,&other-,'
    keeps_state play "changed=0 +unreachable=0 +failed=1"
    expect_output "data_dir"
    edit config.toml.j2 s/other-//
}

steps_left() {
    local n
    edit config.toml.j2 '$a memory = "128MiB"'
    play "ok=5 +changed=1 +unreachable=0 +failed=1"
    expect_output 'needs_restart[^]]*memory'
    for n in "${machines[@]}"; do
        await_status pbx-a "^office is ok"
        run "$n" "replctl restart"
    done
    keeps_state play "$unchanged"
}

choice_of_config() {
    accepted pbx-a "repl-fence status"
    refused pbx-a "systemctl start repld@office" "replctl up"
    refused pbx-a "--config $file" "replctl --config /etc/replicator/pbx.toml status"
    run pbx-a "touch /etc/replicator/fax.toml"
    refused pbx-a "--config /etc/replicator/fax.toml or --config $file" "replctl status"
    run pbx-a "rm /etc/replicator/fax.toml"
    # The daemon of a deleted pbx.toml still gets the commands.
    run pbx-a "replctl init --node pbx-a=127.0.0.1:7001 --node pbx-b=127.0.0.1:7002 --volume data=16MiB --memory 64MiB && replctl create &&
        systemctl start repld@pbx && rm /etc/replicator/pbx.toml"
    shows pbx-a "replctl status --json" '"resource": *"pbx"' || die "a command for pbx has reached office"
    run pbx-a "systemctl stop repld@pbx"
}

without_logins() {
    run pbx-a "mv .ssh/id_ed25519 .ssh/away"
    accepted pbx-a "replctl adjust --all --dry-run"
    expect_output "^No check has run on pbx-b and pbx-c"
}

no_secret_in_logs() {
    local n secret
    secret=$(on pbx-b "cat /etc/replicator/office.secret") && [ -n "$secret" ] || die "pbx-b has no secret"
    for n in "${machines[@]}"; do journal "$n"; done > "$T/journals"
    grep -q "ansible.*Invoked with" "$T/journals" || die "the journals lack Ansible's lines"
    ! grep -lF "$secret" "$T/ansible.log" "$T/journals" || die "a log has the secret"
    run pbx-a "grep -q ANSIBLE_VAULT secret.vault"
}

need_root
scratch
fetch_debian
set_up
for case in first_runs changes refusals steps_left choice_of_config without_logins no_secret_in_logs; do
    say "$case"
    "$case"
done
say "all cases have passed"
