#!/bin/bash
# Causes each failure of docs/guides/recovery.md, runs the printed commands, and checks the screens
# and the data. REFRESH=1 writes the real screens to the page.
# shellcheck source=console.sh
. "$(dirname "$0")/console.sh"

head -c 1M /dev/urandom > "$T/recording"
has_recording() { on "$1" "cmp $T/recording /srv/pbx/recording"; }
boot() { power_on "$1" && on "$1" "systemctl start repld@pbx"; }

install_cluster "${names[@]}"
on pbx-a "cp $T/recording /srv/pbx/ && sync -f /srv/pbx"

power_off pbx-a
follow recovery "The Primary is lost"
has_recording pbx-b

power_on pbx-a
on pbx-a "rm -r /var/lib/replicator/pbx"
follow recovery "Replace a dead disk or host"

on pbx-c "systemctl stop repld@pbx && cd /var/lib/replicator/pbx && rm data.img && truncate -s 256M data.img"
follow recovery "Only a volume's device died" 1
wait_for 30 "pbx-c finds the Primary" holds pbx-c "" 's["primary"] == "pbx-b"'
follow recovery "Only a volume's device died" 2

until_healthy pbx-b
on pbx-b "systemctl kill -s KILL repld@pbx && systemctl start repld@pbx"
follow recovery "The mount returns I/O errors"
has_recording pbx-b

# Damages a block of the recording. The hold first moves all writes from the journal to the stores.
until_healthy pbx-b
on pbx-b "replctl suspend-io && replctl resume-io"
store=$T/pbx-c/var/lib/replicator/pbx/data.img
block=$(debugfs -R "bmap recording 0" "$store" 2> /dev/null)
[ "${block:-0}" -gt 0 ] || die "the store of pbx-c has no recording"
dd if=/dev/urandom of="$store" bs=4096 seek="$block" count=1 conv=notrunc,fsync status=none
follow recovery "Blocks are damaged"
on pbx-b "replctl verify"

for n in "${names[@]}"; do power_off "$n"; done
for n in "${names[@]}"; do boot "$n"; done
follow recovery "All hosts are down"
has_recording pbx-a

power_off pbx-a
power_off pbx-c
follow recovery "Two hosts are lost" 1
follow recovery "Two hosts are lost" 3
has_recording pbx-b
on pbx-b "echo forced > /srv/pbx/later && sync -f /srv/pbx"

# sees HOST PEER CONNECTION: waits until the host shows the peer in that state
sees() { wait_for 30 "$1 shows $2 as $3" holds "$1" "" "('$2', '$3') in [(p['name'], p['connection']) for p in s['peers']]"; }
rejoin="Rejoin after a forced promotion"
boot pbx-a
sees pbx-a pbx-b StandAlone
follow recovery "$rejoin" 1
sees pbx-b pbx-a Connected
follow recovery "$rejoin" 2
# "Repeat both steps for pbx-c."
boot pbx-c
sees pbx-c pbx-b StandAlone
repeated=$(printed recovery "$rejoin" console | sed -n 's/^pbx-.# \(echo \)/\1/; s/pbx-a/pbx-c/g; /^echo /p')
"$T/bin/on" pbx-c "$(head -n 1 <<< "$repeated")" 2> "$T/invalidate.log"
sees pbx-b pbx-c Connected
on pbx-b "$(tail -n 1 <<< "$repeated")"
follow recovery "$rejoin" 3
power_off pbx-b
serve pbx-c
on pbx-c "mount $T/pbx-c/disk0 /srv/pbx && grep -x forced /srv/pbx/later"
has_recording pbx-c

# The same loss with the Primary as the survivor, while a write waits for the majority.
for n in "${names[@]}"; do power_off "$n"; done
for n in "${names[@]}"; do boot "$n"; done
serve pbx-b
on pbx-b "mount $T/pbx-b/disk0 /srv/pbx"
power_off pbx-a
power_off pbx-c
wait_for 30 "pbx-b loses its quorum" holds pbx-b "" 'not s["quorum"]'
"$T/bin/on" pbx-b "dd if=/dev/zero of=/srv/pbx/waits bs=4k count=1 conv=fsync" 2> /dev/null &
follow recovery "Two hosts are lost" 2
follow recovery "Two hosts are lost" 3
has_recording pbx-b

for n in "${names[@]}"; do power_off "$n"; done
# Removes the last [[node]], pbx-c.
configure '/^\[\[node\]\]/ { N; /pbx-c/ { N; N; N; N; d } }'
install_cluster pbx-a pbx-b
power_off pbx-a
follow recovery "One of two hosts is lost"

all_followed recovery
