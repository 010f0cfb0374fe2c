#!/bin/bash
# Reads the status in the same shell line as each command, on a protected Asterisk. No check of a
# command's effect waits or repeats.
# shellcheck disable=SC2154
. "$(dirname "$0")/../lib.sh"
. "$here/asterisk/protected-site.sh"

file=/etc/replicator/pbx.toml stale=0
ok="serves; the cluster survives the loss of any one node~"
by_hand="serves; the disk survives the loss of any one node; failover needs replctl promote~"

# after HOST COMMAND WANTED [UNWANTED]: the patterns apply to `status --all` and `status` together,
# with a ~ for each end of a line
after() {
    local shown
    run "$1" "{ $2; } > said 2>&1 || { cat said; exit 1; }; replctl status --all > shown; replctl status >> shown; cat said shown"
    shown=$(on "$1" "tr '\n' '~' < shown")
    if [[ ! $shown =~ $3 || $shown =~ ${4:-is running on|path-lost|unprotected} ]]; then
        say "after '$2', $1 lacks '$3' or has '${BASH_REMATCH[0]:-}': $(tr '~' '\n' <<< "$shown")"
        stale=$((stale + 1))
    fi
}

need restic
need_site
make_site fresh-status pbx-a pbx-b pbx-w
mount -t tmpfs -o X-mount.mkdir storage "$T/storage" || skip "cannot mount a tmpfs"
at_end "umount -l $T/storage"
boot_protected_site
find_roles
[ "$active" = pbx-a ] || move_service

for calls in '1 call' '2 calls'; do
    after pbx-a "asterisk -rx 'dialplan add extension s,1,Wait(99) into fresh' &&
        asterisk -rx 'channel originate Local/s@fresh application Wait 99' &&
        timeout 20 sh -c 'until sleep 0.3; asterisk -rx \"core show calls\" | grep \"^${calls% *} active\"; do :; done'" "$calls on pbx-a"
done
stop_phone
after pbx-a "replctl move pbx-b" "^pbx is ok: pbx-b $ok.*pbx-b now"
after pbx-b "replctl drill --confirm pbx" "^pbx is ok: pbx-b $ok.*last drill: passed"
after pbx-a "replctl move pbx-a" "^pbx is ok: pbx-a $ok.*/srv/pbx"
after pbx-b "replctl maintenance on" "^pbx is degraded.*in maintenance"
after pbx-b "replctl maintenance off" "^pbx is ok: pbx-a $ok" maintenance
after pbx-b "replctl service stop" "but the service is stopped" "/srv/pbx|calls? on"
after pbx-b "replctl service start" "^pbx is ok: pbx-a $ok"
after pbx-b "replctl restart" "^pbx is ok: pbx-a $ok"
after pbx-b "cp $file good.toml && echo mistake >> $file" no-restart
after pbx-b "cp good.toml $file" "^pbx is ok" no-restart
after pbx-a "mkdir /opt/more && sed -i '/^directories = \[/a \"/opt/more\",' $file && replctl adjust --all --yes" "^pbx is ok: pbx-a $ok"
on pbx-a "! grep -E 'Now on|When all hosts are set up' said" || stale=$((stale + 1))

for n in pbx-a pbx-b; do put $n /usr/local/bin "$(command -v restic)"; done
run pbx-a "printf 'export %s\n' RESTIC_REPOSITORY=/mnt/backup/restic RESTIC_PASSWORD=secret | install -m600 /dev/stdin /etc/replicator/restic.env"
after pbx-a "replctl backup --enable && replctl adjust --all --yes" "^pbx is ok"
after pbx-a "replctl backup" "^pbx is ok.*last good backup"

since=$EPOCHSECONDS
after pbx-b "replctl protect --revert --yes" "no other node can take over.*To finish the revert" "is running on|did not finish|path-lost|no-auto-failover"
after pbx-b "replctl protect --yes" "^pbx is ok: pbx-a $ok"
run pbx-b "replctl protect --revert --yes"
after pbx-a "replctl protect --revert --yes" "^pbx is ok: pbx-a $by_hand" "protect|path-lost|auto-failover|service-down|/srv/pbx"
after pbx-a "replctl demote" "^pbx is down: the disk is not in use: the service is back"
after pbx-b "replctl promote" "^pbx is ok: pbx-b $by_hand" no-primary
both "! journalctl -u repld@pbx --since @$since | grep path-lost"

[ $stale = 0 ] || die "$stale outputs were stale"
say "each status has shown the effect of its command"
