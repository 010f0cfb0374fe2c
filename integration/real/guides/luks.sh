#!/bin/bash
# Runs docs/guides/luks.md on one host of a cluster, in a User-mode Linux guest with systemd. The
# host reboots with its key and without it. Afterwards none of its raw disks may hold plain text.
. "$(dirname "$0")/../lib.sh"
. "$here/guest.sh"
need_root
need cryptsetup dmsetup mkfs.ext4 e2label modprobe ip nbdcopy shred /lib/systemd/systemd-cryptsetup
need_systemd
need_guest
scratch

share_hosts "$here/guides/luks-guest.sh"
blocks encrypt "Encrypt a host" luks
blocks erase "Erase the original directories" luks
blocks check "Check the encryption" luks
blocks unlock "If the key is missing" luks
printf '%s\n' DISK=/dev/ubdb STICK=/dev/ubdc SWAP=/dev/ubdd > "$share/block-encrypt-1"
echo "voicemail PIN 4711" > "$share/data"
truncate -s 256M "$T"/{system,encrypted,peers}
truncate -s 16M "$T"/{stick,swap}
for disk in system peers; do mkfs.ext4 -q -F -b 4096 "$T/$disk" || die "mkfs.ext4"; done

# holds DISK TEXT: whether the raw disk contains the text in the file $share/TEXT
holds() { LC_ALL=C grep -qazFf "$share/$2" "$T/$1"; }

boot luks 1G "$share/guest" "ubda=$T/system" "ubdb=$T/encrypted" "ubdc=$T/stick" "ubdd=$T/swap" "ubde=$T/peers" \
    selinux=0 systemd.show_status=false
phase plain
holds system data && holds system secret && holds swap data || die "the search misses plain text before the encryption"
touch "$share/searched"
until_halted 1500

for text in data secret; do
    holds peers $text || die "the search misses the $text on the unencrypted peers"
    for disk in system encrypted stick swap; do
        ! holds $disk $text || die "the $text is readable on the disk \"$disk\""
    done
done
say "neither the data nor the secret is readable on the host's four disks"
