#!/bin/bash
# Starts tools/manager/pbx/serve on one host, with the real servers and directories as volumes.
# Checks that it is closed to other accounts, and that a failed step ends the service.
if [ -z "${PBX_SERVE_INSIDE:-}" ] && unshare --net --mount --pid --fork true 2> /dev/null; then
    PBX_SERVE_INSIDE=yes exec unshare --net --mount --pid --fork --kill-child --mount-proc "$0"
fi
. "$(dirname "$0")/../lib.sh"

need_root
[ -n "${PBX_SERVE_INSIDE:-}" ] || skip "no namespaces here"
need ip nft setpriv kamailio kamcmd rtpengine redis-server psql
ls /usr/lib/*/kamailio/modules/db_postgres.so > /dev/null 2>&1 || skip "no package kamailio-postgres-modules"
ls /usr/lib/postgresql/*/bin/postgres > /dev/null 2>&1 || skip "no PostgreSQL server"
scratch
chmod 755 "$T"
mount -t tmpfs -o mode=755 tmpfs /run && ip link set lo up || die "no private /run and network"
cp -r "$here/../../tools/manager/pbx" "$T/pbx"
chmod -R a+rX "$T/pbx"
mkdir "$T/bin"
# mock NAME SCRIPT: replaces a program with a shell script
mock() { printf '#!/bin/sh\n%s\n' "$2" > "$T/bin/$1" && chmod 755 "$T/bin/$1"; }
real_mount=$(command -v mount) real_umount=$(command -v umount)
for program in replctl mkfs.ext4 mount; do mock $program 'exit 0'; done
mock umount "echo \"\$*\" >> $T/unmounted"
mock arping 'exit 1'
mock ip "[ \"\$2\" != add ] || [ ! -e $T/no-address ] || exit 2; exec $(command -v ip) \"\$@\""
printf '%s\n' ADDRESS=10.9.9.9/32 INTERFACE=lo DOMAIN=pbx.example "DATA=$T/data" "RECORDINGS=$T/recordings" \
    "DATA_DEVICE=$T/disk0" "RECORDINGS_DEVICE=$T/disk1" > "$T/pbx.env"
export PATH=$T/bin:$PATH REPLICATOR_CONFIG=$T/pbx.toml
cd "$T" || die "no directory"

say "a ping of rtpengine that times out does not corrupt the next read"
read_answer=$(sed -n 's/.*ping.* && \(read -rt\) [0-9.]* \(.*\)/\1 "$timeout" \2/p' pbx/serve)
[ -n "$read_answer" ] || die "serve has no ping of rtpengine"
for ((round = 0; round < 1000; round++)); do
    exec {rtpengine}<<< 'pbx d6:result4:ponge'
    # shellcheck disable=SC2034 # used by the command from serve
    printf -v timeout '0.%06d' $((1 + round % 40))
    eval "$read_answer"
    exec {rtpengine}<&-
    IFS=. read -r uptime _ < /proc/uptime
    [[ $uptime =~ ^[0-9]+$ ]] || die "the uptime was read as '$uptime'"
done

for code in 4 8; do
    mock blkid "exit $code"
    pbx/setup > setup.log 2>&1 && die "setup formatted a device for which blkid exited with $code"
done
mock blkid 'exit 2'
# The sync is the last step that writes, so this run leaves a complete database.
mock sync 'exit 1'
pbx/setup > setup.log 2>&1 && die "setup ignored a failed sync"
grep -q "could not be written" setup.log || die "setup"

logged() { grep -qF "$1" serve.log; }
connects() { setpriv --reuid "$1" --regid "$1" --init-groups psql -Xq -h "$2" -c '' "$1" 2> /dev/null; }
has_address() { ip -o address show dev lo | grep -qF 10.9.9.9/; }
say "a start by auto-failover of 0.7.0 waits for the promotion"
# An earlier version has left /run/pbx to Kamailio, and both accounts have put links in root's way.
echo untouched > marker && install -d -o kamailio /run/pbx && : > /run/pbx/lock && mkdir of-root && rmdir recordings/metadata
setpriv --reuid kamailio ln -s "$T/marker" /run/pbx/kamailio.cfg && ln -s "$T/of-root" recordings/metadata || die "no links"
REPLICATOR_EARLY=yes pbx/serve < /dev/null > serve.log 2>&1 && die "the service ran without a promotion"
! logged started || die "the service started without a promotion"
echo primary | REPLICATOR_EARLY=yes pbx/serve > serve.log 2>&1 &
serve=$!
wait_for 30 "the address is added" logged "virtual address added"
[ "$(< marker) $(stat -c %U of-root)" = "untouched root" ] || die "root has followed a link"
[ "$(stat -c %U:%a /run/pbx /run/pbx/lock | xargs)" = "root:755 root:600" ] || die "another account can use root's files"
has_address || die "there is no address"
for user in kamailio postgres; do connects $user /run/postgresql || die "$user does not reach the database"; done
wait_for 10 "the failure of arping is logged" logged "arping failed"
redis() { REDISCLI_AUTH=$(< /run/pbx/redis-password) redis-cli "$@"; }
redis -n 1 set call ports > /dev/null
stranger() { setpriv --reuid 65534 --regid 65534 --clear-groups bash -c "$1" 2> /dev/null; }
ping_rtpengine='exec 3<> /dev/udp/127.0.0.1/2223 && printf "x d7:command4:pinge" >&3 && read -rt 1 -N 1 -u 3'
nft flush ruleset && bash -c "$ping_rtpengine" || die "root does not reach rtpengine"
! stranger "$ping_rtpengine" || die "another account controls rtpengine"
! stranger "redis-cli dbsize" | grep '^[0-9]' || die "another account reads Redis"
! stranger "ls recordings" || die "another account reads the recordings"
! ps -e -ww -o args | grep -Ff /run/pbx/redis-password || die "the list of processes has the password of Redis"
kill $serve
wait $serve || die "the service did not stop cleanly"
wait_for 10 "the filter is gone" sh -c '! nft list ruleset | grep -q .'

say "what a killed service left is removed, and a failure to add the address ends the service"
ln -s /run/pbx-postgresql/.s.PGSQL.5432 /run/postgresql/ || die "no leftovers"
touch no-address
# A crash can leave a file with its new length, but without the new data.
truncate -s +100 data/redis/appendonlydir/*.incr.aof
# Only the first of these mounts has a device of the service as its source.
touch disk0 disk1 && "$real_mount" -t tmpfs "$T/disk1" recordings && "$real_mount" --bind data data || die "no mounts"
at_end "$real_umount --lazy $T/data $T/recordings"
: > unmounted
pbx/serve > serve.log 2>&1 &
serve=$!
wait_for 30 "the service gives up" logged "cannot add"
logged "repairing its log" && grep -aqs ports data/redis/appendonlydir/* || die "Redis's log was not repaired"
wait $serve && die "the service exited with 0"
! logged "virtual address added" || die "the service reported an address that it does not have"
[ "$(< unmounted)" = "--lazy $T/recordings"$'\n'"$T/recordings" ] || die "the start and the stop have unmounted: $(xargs < unmounted)"
