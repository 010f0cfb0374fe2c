# shellcheck shell=bash disable=SC2154,SC2034
# A move needs no lock that another account can hold, and keeps a share inside a directory.
share=/var/spool/asterisk/monitor
has_share() { both "grep -x \$(hostname) $share/host"; }
# A tmpfs stands in for NFS.
both "mount -t tmpfs -o X-mount.mkdir share $share && hostname > $share/host"
device=$(on "$active" "find /run/replicator -name 'data.*.dev' | grep .") || die "the device has another name"
device=${device//$active/$standby}
run "$standby" "cat > /tmp/hold.pl" << 'END'
use Socket;
for (@ARGV) {
    socket(my $s, AF_UNIX, SOCK_STREAM, 0);
    bind($s, pack_sockaddr_un("\0replctl-attach:$_") =~ s/\0+$//r) or die;
    listen($s, 9) if @held;
    push @held, $s;
}
sleep;
END
run "$standby" "systemd-run -u holder -p User=nobody perl /tmp/hold.pl $device ${device%/*}/nbd.sock:data"
wait_for 10 "nobody has both names" on "$standby" "[ \$(grep -c @replctl-attach /proc/net/unix) = 2 ]"
move_service
run "$active" "systemctl stop holder"
has_share
run "$active" "umount $share"
reports "$active" "the volume hides the file system on $share"
run "$standby" "replctl move $standby"
find_roles
has_share

run "$standby" "umount $share && mount --bind /opt $share"
reports "$standby" "the volume will hide the file system on $share"
run "$standby" "umount $share"
find_roles
move_service
run "$standby" "umount $share && ! grep $share /proc/mounts"
