#!/bin/bash
# The guest of luks.sh. It is pbx-a, with /etc and /var on a system disk that survives reboots. The
# other two nodes are plain processes with an unencrypted disk.

before_systemd() {
    local dir i
    mkdir /mnt/system
    mount /dev/ubda /mnt/system
    for dir in etc var; do
        [ -e /mnt/system/$dir ] || cp -a /$dir /mnt/system/
        mount --bind /mnt/system/$dir /$dir
    done
    ln -sf /mnt/share/source/target/release/* /usr/sbin/
    cp /mnt/share/source/tools/packaging/systemd/* /etc/systemd/system/
    # The kernel cannot load modules by itself here, and dm-crypt needs the ciphers first.
    modprobe -d /mnt/modules -a cbc ecb xts algif_skcipher dm-crypt
    ip link set lo up
    for i in 1 2 3; do ip addr add "10.0.0.$i/24" dev lo; done
}
. "$(dirname "$0")/guest-systemd.sh"

# follow BLOCK: runs a block of the guide with a cheap key derivation, and types the passphrase. The
# system disk stands for the guest's root, which is read-only.
follow() {
    local commands
    commands=$(block "$1" | sed -E 's/luks(Format|AddKey)/& --pbkdf pbkdf2 --pbkdf-force-iterations 1000/; s| / /run| /mnt/system /run|')
    run pbx-a "set -e; $(block encrypt-1); $commands" <<< "correct horse"
}
# check_says PATTERN: checks the line "luks" of replctl check
check_says() {
    local line
    line=$(on pbx-a "$(block check-1) ${*:2}" | tee -a /dev/stderr | grep -E '^\S+ +luks ')
    [[ $line =~ $1 ]] || fail "check says \"$line\" instead of \"$1\""
}
start_peers() {
    local n
    for n in pbx-b pbx-c; do repld --config /srv/pbx.toml --node $n >> $share/$n.log 2>&1 & done
}
volume='nbd+unix:///data?socket=/run/replicator/pbx/nbd.sock'
text_of_boot() { yes "$(< $share/data) of boot $1" | head -c 1M; }
# Takes the data through the undo file and the rewind file.
overwrite_and_rewind() {
    must replctl mark "boot $boot"
    head -c 1M /dev/urandom | must nbdcopy --flush - "$volume"
    must replctl rewind --yes --to "boot $boot"
    must cmp -n 1M <(text_of_boot "$boot") <(nbdcopy "$volume" -)
    say "a rewind on the encrypted disk has brought the data back"
}
# Reads the data of the previous boot, and writes new data.
use_volume() {
    within 60 replctl promote
    [ "$boot" = 1 ] || must cmp -n 1M <(text_of_boot $((boot - 1))) <(nbdcopy "$volume" -)
    text_of_boot "$boot" | must nbdcopy --flush - "$volume"
    within 60 settled pbx-a
    # On the plain disk, the deleted rewind file would stay readable in the free space.
    [ "$boot" = 1 ] || overwrite_and_rewind
    within 60 replctl demote
}
swap_out_data() {
    text_of_boot "$boot" | must /usr/bin/python3 -Sc '
import mmap, sys
MADV_PAGEOUT = 21
memory = mmap.mmap(-1, 1 << 20, mmap.MAP_PRIVATE)
memory.write(sys.stdin.buffer.read())
memory.madvise(MADV_PAGEOUT)'
    within 10 grep -q '^pswpout [1-9]' /proc/vmstat
}

first_boot() {
    local n
    sed -f $share/resize $share/block-2 | sed 's/"160MiB"/"8MiB"/' > /etc/replicator/pbx.toml
    grep -q '^\[undo]' /etc/replicator/pbx.toml || printf '\n[undo]\nsize = "16MiB"\n' >> /etc/replicator/pbx.toml
    must replctl certs new
    grep -v '^#' /etc/replicator/pbx.secret | grep . > $share/secret
    cp -p /etc/replicator/pbx.secret /srv/
    sed 's|/var/lib/replicator/pbx|/srv/%n|; s|/run/replicator/pbx|/run/%n|' /etc/replicator/pbx.toml > /srv/pbx.toml
    for n in pbx-b pbx-c; do must replctl --config /srv/pbx.toml --node $n create; done
    start_peers
    run pbx-a "replctl create && systemctl enable --now repld@pbx"
    use_volume
    echo "/dev/ubdd none swap sw 0 0" > /etc/fstab
    run pbx-a "mkswap /dev/ubdd && swapon -a"
    swap_out_data
    for n in /etc/asterisk /var/{spool,lib}/asterisk /var/lib/mysql; do must install -D $share/data $n/old/file; done
    check_says '^$'
    sync
    touch $share/plain
    within 60 test -e $share/searched
    say "the node runs on plain disks"

    for n in 2 3 4; do follow encrypt-$n; done
    {
        cat /etc/replicator/pbx.toml
        printf '%s\n' '[service]' 'mount = { data = "/srv/pbx" }' 'directories = ["/var/lib/mysql"]' 'units = ["mariadb"]'
    } > /run/protected.toml
    check_says '^WARN .* erase swap /dev/ubdd, the original /var/lib/mysql .partly-encrypted' --config /run/protected.toml
    follow encrypt-5
    # This mount stands for the live data of a host that has become active meanwhile.
    run pbx-a "mount -t tmpfs live /var/lib/mysql && touch /var/lib/mysql/live"
    follow erase-1
    run pbx-a "test -e /var/lib/mysql/live && umount /var/lib/mysql"
    check_says '^ok .*disk$' --config /run/protected.toml
    say "the host is encrypted; check warned until the swap and the originals were done"
}

boot_with_key() {
    systemctl is-system-running --wait
    must systemctl is-active repld@pbx
    start_peers
    # systemd ignores the swap in fstab if the real machine's files look like a container's.
    must swapon -a
    must grep -q '^/dev/dm-' /proc/swaps
    use_volume
    swap_out_data
    check_says '^ok .*disk$'
    run pbx-a "! journalctl -b | grep 'ordering cycle'"
    say "after a reboot, the disk is unlocked and repld has its data"
    must e2label /dev/ubdc unplugged
}

boot_without_key() {
    systemctl is-system-running --wait
    must systemctl is-active multi-user.target
    [ "$(systemctl show -P ExecMainPID repld@pbx)" = 0 ] || fail "repld was started without its disk"
    [ -z "$(find /var/lib/replicator /etc/replicator -type f)" ] || fail "there are files on the mount points"
    follow unlock-1
    start_peers
    use_volume
    say "without the key, the host boots and repld stays down; the passphrase brings it back"
    sync
    touch $share/passed
    off
}

must mount /dev/ubde /srv
case $boot in
    1) first_boot ;;
    2) boot_with_key ;;
    *) boot_without_key ;;
esac
keep_journal
sync
touch "$share/reset-$boot"
echo b > /proc/sysrq-trigger
