# shellcheck shell=bash disable=SC2154,SC2034
# promote --force is refused while the old host answers for the virtual address. The call goes on.
spoils_site
known=/var/lib/replicator/pbx/hardware.json
force="replctl promote --force --confirm pbx --confirm $active"
# exits CODE TEXT COMMAND: on the standby
exits() { run "$standby" "$3 2> said; [ \$? = $1 ] && tr -s '\n ' ' ' < said | grep -F -- '$2' || ! cat said"; }
start_held_call
mark=$(call_mark)

exits 11 "$active is Primary" "$force"
cut_cable "$standby" replication
exits 11 "$active" "$force --allow-address-in-use"
mend_cable "$standby" replication

# The standby boots without any path, so only its own disk tells it whose answer that is.
wait_for 10 "$standby has saved the hardware addresses" on "$standby" "grep -q $active $known"
power_off "$standby"
wait_for 30 "$active continues alone" on "$active" "timeout 5 sh -c 'date > /srv/pbx/alone && sync /srv/pbx/alone'"
cut_paths "$active"
power_on "$standby"
wait_for 30 "repld runs" on "$standby" "replctl status > /dev/null"
exits 11 "$active (02:00:00:00:01:0${number_of[$active]}) is running, and answers for $address" "$force"
run "$standby" "! grep allow-address-in-use <($force 2>&1)"
# The flag replaces no question, and the witness still receives the Primary's heartbeats.
exits 2 "give its name" "replctl promote --force --allow-address-in-use --confirm pbx"
exits 11 "warning: $active" "$force --allow-address-in-use"
# A router's answer does not hide that of the host.
outside ip neighbour add proxy $address dev br1 && outside ip route add $address/32 dev br2 || die "no proxy ARP"
exits 11 "$active (02:" "$force"
outside ip route del $address/32
has_no_end "a refused promotion"

power_off "$active"
outside ip route add $address/32 dev br2
run "$standby" "mv $known ."
exits 11 "(02:00:00:00:01:fe) answers for $address, and it may be $active" "$force"
run "$standby" "mv ${known##*/} $known"
exits 0 "warning: 02:00:00:00:01:fe answers for $address" "$force"
outside ip neighbour del proxy $address dev br1 && outside ip route del $address/32
wait_for 60 "$standby serves" on "$standby" "systemctl -q is-active asterisk"
