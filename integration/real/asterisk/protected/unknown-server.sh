# shellcheck shell=bash disable=SC2154,SC2034
# A server that the product does not know reads a file in an odd place, only while it starts. No text names that file.
spoils_site
for n in pbx-a pbx-b; do
    run $n "install /dev/stdin /usr/local/bin/doord" << 'END'
#!/usr/bin/perl
use IO::Socket::INET;
open my $file, "<", join("/", "", "usr", "games", "door code") or die;
my $code = <$file>;
close $file;
my $server = IO::Socket::INET->new(LocalPort => 7001, Listen => 5, ReuseAddr => 1) or die;
while (my $client = $server->accept) { print $client $code }
END
    run $n "echo 1111 > '/usr/games/door code' && printf '[Service]\nUser=daemon\nPrivateTmp=yes\nExecStart=/usr/local/bin/doord\n' > /etc/systemd/system/doord.service"
done
has_code() { [ "$(outside bash -c "cat < /dev/tcp/$address/7001")" = "$1" ]; }
run "$active" "systemctl start doord"
wait_for 30 "the server answers" has_code 1111
run "$active" "grep 'doord answers at the virtual address (7001/tcp)' <(replctl check) && systemctl stop doord"

run "$active" "sed -i 's/^units = \[/&\"doord\", /' /etc/replicator/pbx.toml && replctl adjust --all --yes"
move_service
run "$active" "echo 2222 > '/usr/games/door code'"
has_verdict "$standby" "^pbx is degraded.*door code. \(used by doord\)"
advice=$(on "$active" "replctl status --all" | grep -om 1 'replctl files carry.*')
run "$active" "$advice"
find_roles
wait_for 30 "the volume has the file" on "$active" "grep -rqx 2222 /srv/pbx/.carried"

power_off "$active"
wait_for 60 "the other host has the new code" has_code 2222
run "$standby" "replctl files | grep '^carried .*door code .*used by doord'"
