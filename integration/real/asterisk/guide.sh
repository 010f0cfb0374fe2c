# shellcheck shell=bash disable=SC2154,SC2034
# The sections of docs/guides/asterisk.md, from its code blocks. Sourced by asterisk.sh.

page=$here/../../docs/guides/asterisk.md
address=192.0.2.10
own_address=192.0.2.11

# follow HOST BLOCK: runs the block there, and answers a question with the resource's name
follow() {
    local lines
    lines=$(block sh "$2") || exit
    run "$1" "set -e; ${lines/32GiB/1GiB}" <<< pbx
}

before_the_guide() {
    local address=$own_address
    watch_addresses
    # The phones keep an ARP entry for an hour, so only an announcement leads them to another host.
    outside sysctl -q net.ipv4.neigh.br1.{base_reachable_time_ms=3600000,delay_first_probe_time=3600}
    without_phone_system pbx-w
    power_on pbx-a pbx-b pbx-w
    set_up_odbc pbx-a
    set_up_odbc pbx-b
    set_up_asterisk pbx-a
    active=pbx-a
    await_answer
    register_bob
    make_calls
    say "pbx-a runs alone: $(on pbx-a "dpkg-query -W asterisk mariadb-server systemd" | xargs)"
}

build_packages() {
    # Compression would take half of the build time.
    DPKG_DEB_COMPRESSOR_TYPE=none CARGO_TARGET_DIR=$T REPLICATOR_PROGRAMS=$bin "$here/../../tools/packaging/package.sh" deb witness > "$T/package.log" 2>&1 ||
        die "tools/packaging/package.sh"
}

install_packages() {
    local n
    for n in pbx-a pbx-b; do
        put $n /root "$T"/packages/replicator_*.deb
        follow $n package
    done
    put pbx-w /root "$T"/packages/repl-witness_*.deb
    follow pbx-w witness-package
}

# set_it_up [COMMAND]: the command makes the hosts equal
# shellcheck disable=SC2120
set_it_up() {
    local n line commands began=$SECONDS
    commands=$(for n in package package witness-package witness init init enrol protect standby; do block sh $n; done | sed -E 's/&&|;/\n/g' | grep -c .)
    [ "$commands" = 9 ] && grep -q 'nine commands' "$here/../../README.md" || die "the guide takes $commands commands"
    follow pbx-w witness
    follow pbx-a init
    line=$(init_for_others < "$T/commands.log") || die "init prints no command for pbx-b"
    run pbx-b "$line"
    line=$(block sh enrol)
    on pbx-a "${line%% | ssh *}" | run pbx-w "${line##* 203.0.113.5 }" || exit
    follow pbx-a protect
    follow pbx-b standby
    say "protected in $((SECONDS - began)) s"
    "$@"
    settle
    capture
    serves_on pbx-a
}

try_it() {
    follow pbx-a try
    [ "$(grep -c '^pbx-.: took over after an outage of' "$T/commands.log")" = 2 ] || die "the drill prints no outages"
    serves_on pbx-a
    run pbx-a "replctl status --all | grep 'last served: pbx-a now, pbx-b .* ago'"
    run pbx-b "replctl status | grep 'last drill: passed'"
    grep -q '^pbx-b: offers .* reached ports' "$T/commands.log" || die "the drill does not test the firewall"
    run pbx-a "replctl move pbx-b"
    serves_on pbx-b
    ! journal pbx-b -u asterisk | grep replicator-probe || die "Asterisk logs the probe, despite its endpoint"
    say "moved to pbx-b"
}

go_back() {
    [ "$active" = pbx-a ] || run pbx-a "replctl move pbx-a"
    follow pbx-b undo
    follow pbx-a undo
    run pbx-a "! mountpoint $mariadb_data && ! ip rule | grep fwmark && ! grep replicator-probe /etc/asterisk/pjsip.conf"
    active=pbx-a
    address=$own_address has_all_data
    never_on_two_hosts
    say "pbx-a runs alone again, with all data"
}
