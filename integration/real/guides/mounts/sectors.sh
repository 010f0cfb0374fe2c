# shellcheck shell=bash disable=SC2154
# A file system from a disk with sectors of 512 bytes mounts after it was copied in, with either client.
spoils_site
run pbx-a "umount /srv/pbx"
for mkfs in "mkfs.xfs -s size=512" "mkfs.ext4 -b 1024"; do
    run pbx-b "rm -f old && truncate -s 320M old && $mkfs -q old && replctl promote &&
        nbdcopy --flush old 'nbd+unix:///data?socket=/run/replicator/pbx/nbd.sock' && replctl demote"
    for n in pbx-b pbx-a; do run $n "mount /srv/pbx && touch /srv/pbx/$n && umount /srv/pbx"; done
done
