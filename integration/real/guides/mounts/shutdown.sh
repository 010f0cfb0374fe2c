# shellcheck shell=bash disable=SC2154,SC2016
# Units that know nothing of the disk have files open on it at a shutdown. One stops slowly, and
# systemd stops the other only after repld. Neither loses a write, with either client.
cat > "$T/pbx-a/share/server" << 'END'
exec 8> "/srv/pbx/$1" 9<> <(:)
trap 'read -r -t 3 -u 9; echo closed >&8 && sync "/srv/pbx/$1"; exit' TERM
seq 20000 >&8
while :; do read -r -t 0.2 -u 9; done
END
# unit NAME ORDER
unit() { run pbx-a "printf '[Unit]\n$2\n[Service]\nKillMode=mixed\nExecStart=/bin/bash /share/server $1\n' > /etc/systemd/system/$1.service"; }
unit slow After=network.target
unit late Before=network.target
for client in helper nbd-client; do
    [ $client = helper ] || run pbx-a "umount /srv/pbx && set -e; $(nbd_client_lines 1,2)"
    [ $client = helper ] || run pbx-a "systemctl start nbd@nbd0 && $(nbd_client_lines 5)"
    run pbx-a "rm -f /srv/pbx/{slow,late}; systemctl start slow late && until [ -s /srv/pbx/slow ] && [ -s /srv/pbx/late ]; do sleep 0.1; done"
    reboot_guest
    wait_for 20 "pbx-a mounts after its boot" on pbx-a "mount /srv/pbx"
    run pbx-a '[ "$(cat /srv/pbx/{slow,late} | wc -l)" = 40002 ] && ! dmesg | grep "nbd.*recovery complete"'
    settle
done

say "a shutdown ends although the disk cannot serve"
run pbx-a "systemctl start slow && systemctl stop replicator-guard@pbx"
for n in pbx-b pbx-c; do run $n "systemctl stop repld@pbx"; done
reboot_guest
for n in pbx-b pbx-c; do run $n "systemctl start repld@pbx"; done
wait_for 20 "pbx-a mounts after its boot" on pbx-a "mount /srv/pbx"
