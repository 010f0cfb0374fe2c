# shellcheck shell=bash disable=SC2154,SC2034
# A change of class installs no other edit, and a file that cannot be replaced stops it at once.
file=/etc/replicator/pbx.toml
both "cp $file before.toml"
run "$active" "replctl mark declined && echo 1 > /opt/token && sed -i '/^\[undo/,/^size/s/^size.*/size = \"48MiB\"/' $file"
for verb in carry compare local; do fails "$active" '+ size = "48MiB"' "replctl files $verb --yes /opt/token"; done
run "$active" "! grep /opt/token $file && cp before.toml $file"

run "$standby" "mount --bind -o ro /etc/replicator /etc/replicator"
fails "$active" "nothing was changed: on $standby: cannot write" "replctl files carry --yes /opt/token"
run "$standby" "umount /etc/replicator"
both "cmp $file before.toml && replctl points | grep declined"
run "$active" "rm /opt/token"
