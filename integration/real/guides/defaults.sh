#!/bin/bash
# Tests the defaults of a plain disk under systemd, on two hosts and a witness that runs repld.
#
#   defaults.sh            all cases
#   defaults.sh CASE...    only these
# shellcheck disable=SC2154,SC2016
. "$(dirname "$0")/../lib.sh"
. "$here/machines.sh"
. "$here/asterisk/installed.sh"
. "$here/stranger.sh"

machines=(pbx-a pbx-b pbx-w)
file=/etc/replicator/pbx.toml secret_file=/etc/replicator/pbx.secret
is_ok() { status_has pbx-b --all "^pbx is ok"; }
becomes_ok() { wait_for 60 "the verdict is ok" is_ok; }
# There is no ssh to the witness, so the two sides of the pipe run apart.
pipe_to_witness() { on pbx-a "${1%% | ssh *}" | run pbx-w "eval ${1#* | ssh 203.0.113.5 }" || exit; }
lacks_secret() { ! on pbx-w "grep -rF -f - /etc/replicator /var/lib/replicator" < <(on pbx-a "grep -v '^#' $secret_file") || die "the witness has the secret"; }
install_package() { offer_package "$1" pbx-a && run pbx-a "DEBIAN_FRONTEND=noninteractive apt-get -qq install --no-install-recommends ./$1/*.deb > /dev/null" < /dev/null; }

set_up() {
    local init="replctl init pbx --node pbx-a=10.0.0.1 --node pbx-b=10.0.0.2 --witness pbx-w=203.0.113.5 --volume data=128MiB --start"
    boot_plain_machines "${machines[@]}"
    refused pbx-w "on a data host first" "$init"
    run pbx-a "$init"
    ! grep '^ *replctl' "$T/commands.log" | grep -F "$(on pbx-a "tail -n 1 $secret_file")" || die "a printed command has the secret"
    pipe_to_witness "$(grep '^ *replctl certs witness' "$T/commands.log")"
    run pbx-b "$(init_for_others < "$T/commands.log")"
    wait_for 30 "pbx-a is promoted" on pbx-a "replctl promote"
    run pbx-a "replctl attach data /dev/data && mkfs.ext4 -q /dev/data"
    becomes_ok
}

privacy() {
    run pbx-a "mount -o X-mount.mkdir /dev/data /srv/pbx"
    run pbx-a "printf '[undo]\nsize = \"32MiB\"\n' >> $file && replctl adjust"
    run pbx-b "printf '[undo]\nsize = \"32MiB\"\n' >> $file && replctl adjust"
    run pbx-w "printf '[undo]\nsize = \"32MiB\"\n' >> $file && replctl adjust"
    wait_for 30 "an image is made" on pbx-a "replctl backup -- sh -c 'nbdcopy --flush \"\$REPLICATOR_URI_data\" /mnt/data.img'"
    run pbx-a "[ \$(stat -c %a /mnt/data.img) = 600 ]"
    check_privacy pbx-a /srv/pbx pbx-b pbx-w
    run pbx-a "umount /srv/pbx"
}

witness() {
    local n
    lacks_secret
    refused pbx-w "run this on a data host" "replctl certs new"
    # An earlier version has given the witness the secret.
    on pbx-a "cat $secret_file" | run pbx-w "cat > $secret_file && replctl adjust"
    shows pbx-w "replctl check" "this witness has the secret" || die "check does not name the secret on the witness"
    pipe_to_witness "$(tr -s ' \n' ' ' < "$T/said.log" | grep -o "replctl certs witness[^;]*")"
    lacks_secret
    becomes_ok
    accepted pbx-a "replctl certs roll"
    cp "$T/said.log" "$T/roll.log"
    awk '/asks for the secret/ { print $NF }' "$T/roll.log" | run pbx-b "replctl certs roll -"
    refused pbx-a "pbx-w does not have the new secret" "replctl certs roll --finish"
    pipe_to_witness "$(grep '^ *replctl certs witness' "$T/roll.log")"
    for n in pbx-a pbx-b; do run $n "replctl certs roll --finish"; done
    pipe_to_witness "$(grep '^ *replctl certs witness' "$T/roll.log")"
    for n in "${machines[@]}"; do run "$n" "[ \$(replctl certs | grep -c ^fingerprint) = 1 ]"; done
    lacks_secret
    run pbx-w "systemctl restart repld@pbx"
    becomes_ok
    # The witness's vote is needed now.
    run pbx-b "systemctl stop repld@pbx"
    run pbx-a "timeout 30 dd if=/dev/data of=/dev/data bs=4k count=1 iflag=direct oflag=direct,sync"
    run pbx-b "systemctl start repld@pbx"
}

# The sandbox of repld hides both directories.
hidden_mounts() {
    local dir
    for dir in /home/pbx /tmp/pbx; do
        run pbx-a "mount -o X-mount.mkdir /dev/data $dir"
        wait_for 60 "the status has $dir" shows pbx-a "replctl status --json" "$dir"
        becomes_ok
        at_end "on pbx-a 'fsfreeze -u $dir'"
        run pbx-a "fsfreeze -f $dir"
        is_ok || die "a short freeze is a fault"
        wait_for 90 "the freeze is named" status_has pbx-b --all "$dir .*is frozen"
        # A stop of repld would wait for a probe in its own control group.
        run pbx-a "grep replicator-probe /proc/\$(pgrep -x rmdir)/cgroup"
        run pbx-a "$(grep -om 1 'fsfreeze --unfreeze [^ ]*' "$T/status.log" | head -n 1)"
        becomes_ok
        run pbx-a "mount -o remount,abort $dir; touch $dir/file || :"
        wait_for 60 "the error is named" status_has pbx-b --all "$dir .*has met an error"
        run pbx-a "umount $dir && { e2fsck -p /dev/data || [ \$? = 1 ]; }"
    done
}

hidden_store() {
    run pbx-a "replctl init other --node pbx-a=10.0.0.1:7799 --node pbx-b=10.0.0.2:7799 --volume data=48MiB --journal 16MiB"
    run pbx-a "sed -i 's,^size = \"48MiB\",&\nstore = \"/root/data.img\",' /etc/replicator/other.toml && truncate -s 48M /root/data.img"
    accepted pbx-a "replctl --config /etc/replicator/other.toml create --adopt"
    expect_text "/root/data.img is hidden in the sandbox"
    run pbx-a "rm /etc/replicator/other.*"
}

# A child of the server ignores SIGTERM. A move ends a freeze, and a host without a majority kills that child.
target() {
    local n cable
    run pbx-a "replctl detach /dev/data"
    for n in pbx-a pbx-b; do
        run $n "cd /etc/systemd/system && printf '[Unit]\nBindsTo=disk.service srv-pbx.mount server.service\n' > pbx.target &&
            printf '[Unit]\nPartOf=pbx.target\n[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=replctl attach --take-over data /dev/data\nExecStop=replctl detach --force /dev/data\n' > disk.service &&
            printf '[Unit]\nPartOf=pbx.target\nRequires=disk.service\nAfter=disk.service\n[Mount]\nWhat=/srv/data\nWhere=/srv/pbx\nOptions=_netdev\n' > srv-pbx.mount &&
            printf '[Unit]\nPartOf=pbx.target\nRequires=srv-pbx.mount\nAfter=srv-pbx.mount\n[Service]\nTimeoutStopSec=20\nExecStart=/bin/bash -c \"env --ignore-signal=TERM sleep 777777 & wait\"\n' > server.service &&
            ln -s /dev/data /srv/data && systemctl daemon-reload"
    done
    for n in "${machines[@]}"; do run "$n" "printf '[failover]\nunit = \"pbx.target\"\n' >> $file && systemctl restart repld@pbx"; done
    for n in pbx-a pbx-b; do run $n "systemctl start replicator-failover@pbx"; done
    becomes_ok
    on pbx-a "replctl move pbx-a" > /dev/null 2>&1 || :
    wait_for 60 "pbx-a serves" serves pbx-a
    run pbx-a "fsfreeze -f /srv/pbx"
    wait_for 30 "the probe waits" on pbx-a "pgrep -x rmdir"
    run pbx-a "replctl move pbx-b"
    becomes_ok
    for cable in replication phones; do cut_cable pbx-b $cable; done
    wait_for 60 "pbx-a takes over" serves pbx-a
    ! serves pbx-b || die "the service runs on two hosts"
    for cable in replication phones; do mend_cable pbx-b $cable; done
}
serves() { on "$1" "pgrep -fx 'sleep 777777'" > /dev/null; }

# The real fence_ipmilan asks a simulated board, and Exim delivers a mail, from repld's sandbox.
hooks() {
    install_package exim4-daemon-light
    install_package fence-agents
    install_package ipmitool
    install_package openipmi
    put pbx-a /root -m644 "$here"/guides/defaults/board.{conf,emu}
    run pbx-a "systemd-run -q ipmi_sim -n -c /root/board.conf -f /root/board.emu -s /run"
    run pbx-a "install /dev/stdin /usr/local/sbin/hook" << 'END'
#!/bin/sh
# The first alert meets a mail server that is away.
[ -e /run/replicator/tried ] || { : > /run/replicator/tried; exit 1; }
fence_ipmilan --ip 127.0.0.1 --ipport 9623 --lanplus --cipher 3 --username fence --password test --action status > /run/replicator/board 2>&1
printf 'Subject: %s\n\n' "$1" | sendmail root
END
    run pbx-a "printf '[notify]\ncommand = \"/usr/local/sbin/hook\"\n' >> $file && replctl adjust"
    shows pbx-a "replctl check" "cannot deliver mail" || die "check does not name the mail's obstacle"
    grep -oE '(ReadWritePaths=/var/spool /var/log -/var/mail|NoNewPrivileges=no|RestrictAddressFamilies=AF_NETLINK)' <(tr -s ' \n' ' ' < "$T/said.log") |
        sed '1i [Service]' | run pbx-a "install -D -m644 /dev/stdin /etc/systemd/system/repld@pbx.service.d/mail.conf"
    run pbx-a "replctl detach /dev/data && systemctl daemon-reload && systemctl restart repld@pbx"
    wait_for 30 "pbx-a is promoted" on pbx-a "replctl promote"
    run pbx-a "replctl attach data /dev/data"
    run pbx-b "systemctl stop repld@pbx"
    wait_for 90 "the mail arrives" on pbx-a "grep -r 'Subject: .*degraded' /var/mail"
    run pbx-a "cat /run/replicator/board && grep -E '^Status: (ON|OFF)' /run/replicator/board"
    run pbx-a "sed -i '/^.notify/,\$d' $file && replctl adjust"
    run pbx-b "systemctl start repld@pbx"
}

[ $# != 0 ] || set -- privacy witness hidden_mounts hidden_store hooks target
need_root
scratch
fetch_debian
set_up
for case in "$@"; do
    say "$case"
    "$case" || die "$case"
    becomes_ok
done
say "all cases have passed"
