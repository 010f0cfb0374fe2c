# shellcheck shell=bash disable=SC2154,SC2034
# The sections of docs/guides/asterisk.md, from its code blocks. Sourced by asterisk.sh.

page=$here/../../docs/guides/asterisk.md
reference() { echo /dev/null; }
address=192.0.2.10

# follow HOST BLOCK: runs the block there, and answers a question with the resource's name
follow() {
    local lines
    lines=$(block sh "$2") || exit
    run "$1" "set -e; ${lines/32GiB/1GiB}" <<< pbx
}

before_the_guide() {
    watch_addresses
    # The phones keep an ARP entry for an hour, so only an announcement leads them to another host.
    outside sysctl -q net.ipv4.neigh.br1.{base_reachable_time_ms=3600000,delay_first_probe_time=3600}
    without_phone_system pbx-w
    power_on pbx-a pbx-b pbx-w
    set_up_odbc pbx-a
    set_up_odbc pbx-b
    set_up_asterisk pbx-a
    run pbx-a "sed -i 's/^bind.*/$(block ini bind)/' /etc/asterisk/pjsip.conf"
    follow pbx-a address
    active=pbx-a
    await_answer
    register_bob
    make_calls
    say "pbx-a runs alone: $(on pbx-a "dpkg-query -W asterisk mariadb-server systemd" | xargs)"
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

set_it_up() {
    local n line commands began=$SECONDS
    # Each program of a pipeline counts, and "init" runs twice.
    commands=$(for n in witness init init enrol protect standby; do block sh $n; done | sed -E 's/&&|[;|]/\n/g' | grep -c .)
    [ "$commands" -le 8 ] || die "the guide takes $commands commands"
    follow pbx-w witness
    follow pbx-a init
    line=$(grep -m 1 'replctl init.* --secret' "$T/commands.log") || die "init prints no command for pbx-b"
    run pbx-b "$line"
    line=$(block sh enrol)
    on pbx-a "${line%% | ssh *}" | run pbx-w "${line##* 203.0.113.5 }" || exit
    follow pbx-a protect
    follow pbx-b standby
    say "protected in $((SECONDS - began)) s"
    settle
    serves_on pbx-a
}

try_it() {
    block ini probe | run pbx-a "cat >> /etc/asterisk/pjsip.conf && systemctl reload asterisk" || exit
    follow pbx-a try
    serves_on pbx-b
    ! journal pbx-b -u asterisk | grep replicator-probe || die "Asterisk logs the probe, despite its endpoint"
    say "moved to pbx-b"
}

go_back() {
    [ "$active" = pbx-a ] || run pbx-a "replctl move pbx-a"
    settle
    follow pbx-b undo
    follow pbx-a undo
    run pbx-a "! mountpoint /var/lib/mysql"
    serves_on pbx-a
    say "pbx-a runs alone again, with all data"
}
