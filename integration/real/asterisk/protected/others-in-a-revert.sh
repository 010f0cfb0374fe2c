# shellcheck shell=bash disable=SC2154,SC2034
# A link of the service's account redirects no mount, and a revert keeps the files of shares.
spoils_site
own=/home/asterisk/prompts inner=/var/spool/asterisk/monitor
both "install -d -o asterisk /home/asterisk $own && mkdir -p /etc/marker.d /nas /mnt/calls && touch /etc/marker.d/of-root"
# A tmpfs with a second mount stands in for NFS.
both "mount -t tmpfs -o noexec nas /nas && mount --make-private /nas && mount --bind /nas /mnt/calls"
both "echo old | tee /nas/{ours,theirs} && mount -t tmpfs -o X-mount.mkdir inner $inner && touch $inner/kept"
as "$active" asterisk "touch $own/hello"
add_directories $own /mnt/calls
run "$active" "grep '/mnt/calls. is on the share' plan && grep 'is noexec, but' plan && grep 'stays mounted on .$inner' plan"

as "$standby" asterisk "rmdir $own && ln -s /etc/marker.d $own"
reports "$standby" "$own is a link"
move_service
run "$active" "[ \$(ls /etc/marker.d) = of-root -a -e $own/hello -a -L $own.set-aside ]"
run "$standby" "! grep $own /proc/mounts"

run "$active" "echo new | tee /mnt/calls/{ours,added} /nas/{theirs,of-another-site}"
run "$standby" "replctl protect --revert --yes"
run "$active" "mount -o remount,ro /nas"
fails "$active" "nothing was changed.*read-only" "replctl protect --revert --yes"
run "$active" "mount -o remount,rw /nas && replctl protect --revert --yes | tee plan && grep 'nothing is deleted there' plan"
run "$active" "[ \$(cat /nas/{ours,added,theirs,of-another-site} | grep -c new) = 4 ] && grep old /mnt/calls.before-protect/ours"
run "$active" "[ -e $inner/kept -a -e $own/hello ] && systemctl is-active asterisk"

# Neither a setting nor a link of that account brings a directory of root into a plan.
protect="replctl protect --dry-run --address $address/24"
as "$active" asterisk "sed -i 's,^astagidir.*,astagidir => /etc/marker.d,' /etc/asterisk/asterisk.conf"
run "$active" "$protect > plan && grep 'keeps data in ./etc/marker.d' plan && ! grep -x ' *./etc/marker.d.,' plan"
fails "$active" "another account can change" "$protect --directory $own.set-aside"
