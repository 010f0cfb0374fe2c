#!/bin/bash
# Makes the manual's picture of the web page. A protected Asterisk takes calls, and has a drill, a
# backup and a move. The script checks the page's facts and layout, then and after a power cut.
#
#   web-picture.sh [FILE]   writes the picture to FILE. All screenshots are in target/test-logs/web-shots
#   MINUTES=N               how long the site runs before the picture, to fill the charts; the default is 7
# shellcheck disable=SC2154
. "$(dirname "$0")/../lib.sh"
. "$here/asterisk/protected-site.sh"
. "$here/browser.sh"
need_browser
need restic pngquant
need_site
shots=${CARGO_TARGET_DIR:-$here/../../target}/test-logs/web-shots
mkdir -p "$shots"
# A repository on the file system of the stores would be a finding.
mount -t tmpfs -o X-mount.mkdir storage "$T/storage" && at_end "umount -l $T/storage" || skip "no tmpfs"
make_site web-picture pbx-a pbx-b pbx-w
filled_at=$((SECONDS + 60 * ${MINUTES:-7}))
boot_site
find_roles

cat > "$T/phones" << 'END'
#!/bin/sh
systemctl -q is-active asterisk || exit 0
printf 'Phone\tAddress\n'
asterisk -rx 'pjsip show contacts' | sed -n 's|^ *Contact: *\([^/]*\)/sip:[^@]*@\([^ ;]*\).*|\1\t\2|p'
END
cat > "$T/web.toml" << END
[web]
listen = "0.0.0.0:9784"
phones = "/usr/local/bin/phones"
[web.passwords]
$(echo "a secret" | "$bin/replctl" web --hash-password anna)
END
for n in pbx-a pbx-b; do put $n /usr/local/bin "$(command -v restic)" "$T/phones"; done
set_up_ssh pbx-a pbx-b
run pbx-a "umask 077 && cat > /etc/replicator/restic.env" <<< $'RESTIC_REPOSITORY=/mnt/backup/restic\nRESTIC_PASSWORD=secret'
run pbx-a "replctl backup --enable"
run pbx-a "cat >> /etc/replicator/pbx.toml && chmod 600 /etc/replicator/pbx.toml" < "$T/web.toml"
run pbx-a "replctl adjust --all"
register_bob

# calls_for PERCENT: makes recorded calls and leaves messages, for that share of the remaining time
calls_for() {
    local end=$((SECONDS + (filled_at - SECONDS) * $1 / 100))
    leave_voicemail "message-$SECONDS"
    while [ $SECONDS -lt $end ]; do dial 700 $((500 + RANDOM % 4000)) "call-$SECONDS"; done
}
calls_for 10
run pbx-a "replctl drill --yes"
calls_for 20
run pbx-a "replctl backup && replctl verify"
calls_for 30
run pbx-a "replctl move pbx-b --when-idle"
find_roles
calls_for 40
run pbx-b "replctl mark 'before the new dial plan'"
calls_for 100
start_held_call
say "the site has its history"

# shoot NAME: on a desktop by day, and on a phone at night
shoot() { shot "$1" 1280 800; shot "$1-phone" 390 844 dark; }
start_browser exec_outside 192.0.2.11
browser open https://pbx.example.com:9784/
browser login anna "a secret"
browser see ".verdict.good h1" "pbx-b serves"
browser see .news "3 planned moves"
browser see "#service" "Last drill: passed"
browser see "#disk" "Last good backup"
browser see "#undo" "before the new dial plan"
browser see "#phones h2" "Phones 1 registered"
takes_calls last
browser see "#calls" "1 call"
browser see "#charts" "Fullest volume"
shoot healthy
pngquant --force --strip --nofs --speed 1 --output "${1:-$shots/web.png}" 128 "$shots/healthy.png" || die "pngquant"
say "the picture is ${1:-$shots/web.png}"

power_off pbx-b
browser see .news "1 outage"
browser see "#verdict .health" degraded
browser holds "!document.querySelector('#node-pbx-b').innerText.includes('replicator-web')"
browser click "#history .warn summary"
browser see "#history .lines .lines" "is Primary now"
browser click "#settings summary"
shoot failover
say "the history shows the failover as one entry with its steps"
