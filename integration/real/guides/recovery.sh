#!/bin/bash
# Causes each failure of docs/guides/recovery.md, runs the printed commands, and checks the screens
# and the data, in every layout of a cluster. REFRESH=1 writes the real screens to the page.
. "$(dirname "$0")/../console.sh"

head -c 1M /dev/urandom > "$T/recording"
has_recording() { run "$1" "cmp $T/recording /srv/pbx/recording"; }
bring_up() { power_on "$1" && run "$1" "systemctl start repld@pbx"; }
# These hosts have no [service], so they also need the steps of clients.md.
by_hand() { TAG=recovery follow clients "$@"; }
force() { follow recovery "Force a promotion" && by_hand "Mounts during a forced promotion" 2; }
replace_pbx_a() { follow recovery "Replace a dead disk or host" && until_healthy pbx-b; }
serve_after_power_cut() { serve pbx-a && run pbx-a "mount $T/pbx-a/disk0 /srv/pbx" && until_healthy pbx-a; }

install_cluster "${names[@]}"
run pbx-a "cp $T/recording /srv/pbx/ && sync -f /srv/pbx"

power_off pbx-a
by_hand "No node is Primary"
has_recording pbx-b

power_on pbx-a
run pbx-a "rm -r /var/lib/replicator/pbx"
replace_pbx_a

run pbx-c "systemctl stop repld@pbx && cd /var/lib/replicator/pbx && rm data.img && truncate -s 256M data.img"
follow recovery "Only a volume's device died" 1
wait_for 30 "pbx-c finds the Primary" holds pbx-c "" 's["primary"] == "pbx-b"'
follow recovery "Only a volume's device died" 2

until_healthy pbx-b
run pbx-b "systemctl kill -s KILL repld@pbx && systemctl start repld@pbx"
by_hand "The mount returns I/O errors"
has_recording pbx-b

# Damages a block of the recording. The hold first moves all writes from the journal to the stores.
until_healthy pbx-b
run pbx-b "replctl suspend-io && replctl resume-io"
store=$T/pbx-c/var/lib/replicator/pbx/data.img
block=$(debugfs -R "bmap recording 0" "$store" 2> /dev/null)
[ "${block:-0}" -gt 0 ] || die "the store of pbx-c has no recording"
dd if=/dev/urandom of="$store" bs=4096 seek="$block" count=1 conv=notrunc,fsync status=none
run pbx-b "replctl verify; [ \$? = 1 ]"
follow recovery "Blocks are damaged"
run pbx-b "replctl verify"

for n in "${names[@]}"; do power_off "$n"; done
for n in "${names[@]}"; do bring_up "$n"; done
serve_after_power_cut
has_recording pbx-a

power_off pbx-a
power_off pbx-c
wait_for 30 "pbx-b has no quorum" holds pbx-b "" 'not s["quorum"]'
force
has_recording pbx-b
run pbx-b "echo forced > /srv/pbx/later && sync -f /srv/pbx"

# sees HOST PEER CONNECTION: waits until the host shows the peer in that state
sees() { wait_for 30 "$1 shows $2 as $3" holds "$1" "" "('$2', '$3') in [(p['name'], p['connection']) for p in s['peers']]"; }
rejoin="Rejoin after a forced promotion"
rejoin_old_host() {
    bring_up pbx-a
    sees pbx-a pbx-b StandAlone
    follow recovery "$rejoin" 1
    sees pbx-b pbx-a Connected
    follow recovery "$rejoin" 2
}
# The two old hosts are a majority, but neither may offer itself to Pacemaker, or fence the survivor.
for n in pbx-a pbx-c; do bring_up $n; done
for n in pbx-a pbx-c; do sees $n pbx-b StandAlone; done
sees pbx-a pbx-c Connected
for n in pbx-a pbx-c; do
    shows $n "replctl ocf monitor --started" '^score none$' || die "$n says that it is fit to be promoted"
    run $n "! repl-fence fence pbx-b --timeout 5"
done
rejoin_old_host
# "Repeat these steps for pbx-c."
repeated=$(printed recovery "$rejoin" console | sed -En 's/pbx-a/pbx-c/g; s/^pbx-.# (replctl (invalidate|replace) )/\1/p')
"$T/bin/type_on" pbx-c "$(head -n 1 <<< "$repeated")" 2> "$T/invalidate.log" || die "pbx-c has kept its data"
sees pbx-b pbx-c Connected
"$T/bin/type_on" pbx-b "$(tail -n 1 <<< "$repeated")" > "$T/replace.log" 2>&1 || die "pbx-c is not admitted"
follow recovery "$rejoin" 3
power_off pbx-b
serve pbx-c
run pbx-c "mount $T/pbx-c/disk0 /srv/pbx && grep -x forced /srv/pbx/later"
has_recording pbx-c

# Repeat the loss with the Primary as the survivor, while a write waits for the majority.
for n in "${names[@]}"; do power_off "$n"; done
for n in "${names[@]}"; do bring_up "$n"; done
serve pbx-b
run pbx-b "mount $T/pbx-b/disk0 /srv/pbx"
power_off pbx-a
power_off pbx-c
wait_for 30 "pbx-b loses its quorum" holds pbx-b "" 'not s["quorum"]'
"$T/bin/on" pbx-b "dd if=/dev/zero of=/srv/pbx/waits bs=4k count=1 conv=fsync" 2> /dev/null &
by_hand "Mounts during a forced promotion" 1
force
has_recording pbx-b

for n in "${names[@]}"; do power_off "$n"; done
# Removes the last [[node]], pbx-c.
no_third_host='/^\[\[node\]\]/ { N; /pbx-c/ { N; N; N; N; d } }'
configure "$no_third_host"
install_cluster pbx-a pbx-b
power_off pbx-a
follow recovery "Two hosts without a witness: one is lost"

# The survivor of two hosts lacks the newest writes, so it has to be forced.
bring_up pbx-a
until_healthy pbx-b
power_off pbx-b
run pbx-a "echo pbx-b | replctl confirm-stopped pbx-b && replctl promote"
power_off pbx-a
bring_up pbx-b
force
rejoin_old_host
until_healthy pbx-b

# with_witness BLOCK KEYS: follows the page with two hosts and a witness. BLOCK is the number of the
# console blocks for that kind of witness, and KEYS are its own keys in the config.
with_witness() {
    local block=$1 unit=repld@pbx n
    [ "$block" != 1 ] || unit=repl-witness
    for n in pbx-a pbx-b pbx-w; do power_off $n; done
    configure "$no_third_host"
    DATA_DIR='' node_lines pbx-w 203.0.113.5:7789 'role = "witness"' "$(printf %b "$2")" |
        tee -a "$T"/pbx-{a,b}/etc/replicator/pbx.toml > /dev/null
    power_on pbx-w
    if [ $unit = repl-witness ]; then
        run pbx-w "systemctl start $unit"
        accepted pbx-a "replctl certs witness | ssh 203.0.113.5 repl-witness add"
        grep -o 'pbx-[0-9a-f]\{16\}' "$T/said.log" > "$T/witness-name"
    else
        cp -p "$T"/pbx-a/etc/replicator/pbx.{toml,secret} "$T/pbx-w/etc/replicator/"
        run pbx-w "replctl create && systemctl start $unit"
    fi
    install_cluster pbx-a pbx-b
    run pbx-a "cp $T/recording /srv/pbx/ && sync -f /srv/pbx"

    power_off pbx-a
    by_hand "No node is Primary"
    power_on pbx-a
    run pbx-a "rm -r /var/lib/replicator/pbx"
    replace_pbx_a

    for n in pbx-a pbx-b pbx-w; do power_off $n; done
    power_on pbx-w && run pbx-w "systemctl start $unit"
    bring_up pbx-a && bring_up pbx-b
    serve_after_power_cut

    force_the_outdated_host
    sees pbx-b pbx-w StandAlone
    rejoin_old_host
    follow recovery "Rejoin the witness" "$block"
    follow recovery "$rejoin" 3
    power_off pbx-b
    serve pbx-a
    run pbx-a "mount $T/pbx-a/disk0 /srv/pbx"
    has_recording pbx-a
    bring_up pbx-b
    until_healthy pbx-a

    # The old host returns while the forced one is out of reach. It must not serve by itself.
    force_the_outdated_host
    power_off pbx-b
    bring_up pbx-a
    sees pbx-a pbx-w StandAlone
    ! on pbx-a "replctl promote --timeout 5" 2> /dev/null || die "the old host serves"
    follow recovery "Keep the old history" "$block"
    power_on pbx-b
    follow recovery "Keep the old history" 3
    run pbx-a "replctl attach data $T/pbx-a/disk0 && mount $T/pbx-a/disk0 /srv/pbx && test -e /srv/pbx/newest"
    until_healthy pbx-a

    # Restore both hosts from a backup, but not the witness.
    for n in pbx-a pbx-b; do
        power_off $n
        run $n "cp -a --sparse=always /var/lib/replicator/pbx /var/lib/replicator/backup"
    done
    bring_up pbx-a && bring_up pbx-b
    run pbx-a "replctl promote"
    until_healthy pbx-a
    for n in pbx-a pbx-b; do
        power_off $n
        run $n "cd /var/lib/replicator && rm -r pbx && mv backup pbx"
    done
    bring_up pbx-a && bring_up pbx-b
    follow recovery "The witness is ahead of the hosts"
}

# pbx-a continues alone and is then lost, so pbx-b has to be forced.
force_the_outdated_host() {
    power_off pbx-b
    run pbx-a "touch /srv/pbx/newest && sync -f /srv/pbx"
    power_off pbx-a
    bring_up pbx-b
    sees pbx-b pbx-w Connected
    force
    has_recording pbx-b
}

add_host pbx-w /var/lib/repl-witness
with_witness 1 'daemon = "repl-witness"'
with_witness 2 'data_dir = "/var/lib/replicator/pbx"\nrun_dir = "/run/replicator/pbx"'

all_followed recovery
TAG=recovery all_followed clients
