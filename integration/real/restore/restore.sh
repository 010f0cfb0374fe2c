#!/bin/bash
# Tests the built-in backup and replctl restore without a service, on three volumes: ext4, XFS and
# raw data. fire.sh tests them with a phone system.
# shellcheck disable=SC2154,SC2016,SC2034
. "$(dirname "$0")/../lib.sh"
need_root
# The test covers /etc/passwd, so it always takes a mount namespace of its own.
[ "${1:-}" = --inside ] || exec unshare --mount "$0" --inside
. "$here/restore/commands.sh"
. "$here/restore/programs.sh"
need_restic
need rsync nbdfuse nbdcopy mkfs.ext4 mkfs.xfs debugfs setfacl setfattr chattr
[ -c /dev/fuse ] && [ -c /dev/loop-control ] || skip "no /dev/fuse or no loop devices"
scratch
exec < /dev/null
export RESTIC_CACHE_DIR=$T/cache

repository() { RESTIC_PASSWORD="a b" restic -q -r "$T/repository" "$@" || die "restic $*"; }
count_is() { [ "$(repository list snapshots | wc -l)" = "$1" ] || die "the repository does not have $1 backups"; }
committed() { ctl pbx-a status --json | grep -o '"committed": *[0-9]*' | head -n 1; }
attach_all() { for v in ext4 xfs raw; do a attach $v "$T/$v.dev"; done; }
mount_all() { for v in ext4 xfs; do mount -o X-mount.mkdir "$T/$v.dev" "$T/$v" || die "cannot mount $v"; done; }
detach_all() { for v in ext4 xfs raw; do [ $v = raw ] || umount -q "$T/$v"; a detach "$T/$v.dev"; done; }
state() {
    (cd "$T" && find ext4 xfs -type f -printf '%p %n %T@ ' -exec md5sum {} \; -o -printf '%p %y %l\n' && getfacl -RP ext4 xfs &&
        getfattr -d ext4/dir/* && md5sum raw.dev && blkid -p -s TYPE -s UUID -s LABEL {ext4,xfs}.dev) | sort
}
has_state() { attach_all; mount_all; state | diff "$T/$1" - || die "the volumes differ from the state $1"; }
# user_is ID: gives the user "voice" that id, for the processes of this test
user_is() { { cat "$T/users"; [ -z "$1" ] || echo "voice:x:$1:1::/:/bin/false"; } > "$T/passwd"; }

cp /etc/passwd "$T/users" && user_is 4001 && mount --bind "$T/passwd" /etc/passwd || skip "no bind mounts"
names=(pbx-a)
MORE_CONFIG=$'lease_ms = 4500\n[undo]\nsize = "512MiB"' cluster 64MiB ext4=64MiB xfs=320MiB raw=4100KiB
promote pbx-a
for v in ext4 xfs raw; do
    at_end "umount -l $T/$v $T/pbx-a/run/restore/$v; for d in $T/$v.dev $T/pbx-a/run/$v.0.dev; do ctl pbx-a detach --force \$d; done"
done
attach_all
mkfs.ext4 -q -L "my calls" "$T/ext4.dev" && mkfs.xfs -q "$T/xfs.dev" || die mkfs
mount_all
for v in ext4 xfs; do
    (cd "$T/$v" && mkdir dir && head -c 1M /dev/urandom > 'dir/a [b]' && ln 'dir/a [b]' hard && ln -s hard soft && mkfifo fifo &&
        touch .empty $'caf\xe9' && chown voice . hard && chmod 4750 hard && chown 4777 .empty &&
        setfacl -m u:voice:r,d:u:voice:r dir . && setfattr -n user.kept -v yes hard) || die "cannot fill $v"
done
head -c 30M /dev/urandom > "$T/ext4/large"
head -c 4100K /dev/urandom | dd of="$T/raw.dev" conv=fsync status=none
state > "$T/good"

a_refuses "restic.env" backup --enable
printf '\xef\xbb\xbfRESTIC_REPOSITORY=%s\r\nRESTIC_PASSWORD="a b"\r\n' "$T/repository" > "$T/restic.env"
a backup --enable
a backup --enable
a_refuses "no backups" restore --yes
a backup
good=$(repository list snapshots)
rm -r "$T"/{ext4,xfs}/dir && touch "$T/xfs/later" && head -c 30M /dev/urandom > "$T/ext4/large"
mkdir "$T/ext4/dir" && touch "$T/ext4/dir/other"
state > "$T/later"
a backup
count_is 2
say "a second backup keeps the first one of the day"

with_program restic 'restic "$@" || exit; [ $1 != backup ] || exit 3' a_refuses "restic failed" backup
count_is 2
echo 'timeout = "3s"' >> "$config" && a adjust
with_program restic 'exec sleep 3600' a_refuses "was ended after 3s" backup
ctl pbx-a status > "$T/said.log"
expect_output "was ended after"
a_refuses "was ended after 3s" backup -- sleep 3600
sed -i 's/^timeout = .*/keep = "1d"\nkeep_months = 0/' "$config" && a adjust
for day in 1 2; do repository backup --host pbx --tag replctl --time "2020-01-0$day 02:00:00" "$T/users"; done
a backup --adopt unknown --yes
repository backup --host other --tag replctl --time "2019-01-01 02:00:00" "$T/users"
with_program restic '[ $1 != backup ] || set -- "$@" --exclude large; exec restic "$@"' a backup
a restore --list
expect_output 2019-01-01
expect_output 2020-01-02
! grep 2020-01-01 "$T/said.log" || die "an expired backup stays"
say "a failed backup leaves no snapshot, a hung one ends, and an old one expires"

a_refuses "is in use" restore --yes
a_refuses "is not empty" restore --to "$T/cache"
for _ in 1 2; do a restore --to "$T/trial" --at "$good"; done
cmp "$T"/{trial/,}xfs/hard || die "the trial differs"
detach_all
before=$(committed)
a_refuses "but the volume had" restore --yes
a_refuses "nothing was changed" restore --at "$good"
sed 's/a b/wrong/' "$T/restic.env" > "$T/other.env"
a_refuses "wrong password" restore --yes --from "$T/other.env"
sed 's/repository/damaged/' "$T/restic.env" > "$T/other.env"
cp -a "$T/repository" "$T/damaged"
find "$T/damaged/data" -size +5M -exec dd if=/dev/zero of={} bs=4k seek=1000 count=1 conv=notrunc status=none \;
a_refuses "cannot be restored.*Nothing was changed" restore --yes --at "$good" --from "$T/other.env"
echo rot >> "$T/damaged/snapshots/$good"
a_refuses "nothing was changed.*${good:0:8}" restore --yes --from "$T/other.env"
mount -t tmpfs -o size=8M,X-mount.mkdir small "$T/small" && at_end "umount $T/small"
a_refuses "free some space" restore --yes --scratch "$T/small"
user_is ""
a_refuses "useradd .*voice" restore --yes
[ "$(committed)" = "$before" ] && [ ! -e "$T/pbx-a/data/pbx.download" ] || die "a refused restore has changed something"
say "an incomplete or damaged backup, a wrong password and too little room change nothing"

user_is 4001
attach_all
mount_all
chattr +i "$T/ext4/large" && chattr +a "$T/ext4/dir" && chattr +i "$T/xfs/later" || die chattr
detach_all
a_refuses "chattr -ia ./dir ./large.*have their old data" restore --yes --at "$good"
a_refuses "chattr -ia ./later.*have their old data" restore --yes --at "$good" --volume xfs
has_state later
chattr -ia "$T"/{ext4/large,ext4/dir,xfs/later} || die chattr
detach_all
say "immutable and append-only files are refused before the first write"

user_is 4002
with_program rsync 'kill -TERM $PPID; exec sleep 3600' a_refuses "half restored" restore --yes --at "$good"
a_refuses "has not finished" backup
nbdcopy "$(uri pbx-a raw)" - | cmp -n 1M - /dev/zero || die "a half-restored image has its header"
a restore --yes
way_back=$(grep -o 'rewind --to.*' "$T/said.log")
has_state good
detach_all
# shellcheck disable=SC2086
a $way_back --yes
user_is 4001
has_state later
say "an interrupted restore continues with other ids, and a rewind undoes it"

umount "$T"/{ext4,xfs} && debugfs -w -R "clri dir" "$T/ext4.dev" 2> /dev/null && wipefs -qa "$T/xfs.dev" || die "no damage"
dd if=/dev/zero of="$T/raw.dev" bs=4100K count=1 conv=fsync status=none
detach_all
for program in blkid e2fsck; do
    with_program $program "exit 127" a_refuses "$program .*127" restore --yes --at "$good"
done
a restore --yes --at "$good"
expect_output "ext4 is damaged"
has_state good
detach_all
say "destroyed file systems are made anew"
