# shellcheck shell=bash disable=SC2154,SC2034
# A site of site.sh in the cloud of provider.py. Source this file after lib.sh.
#
#   pbx-a   10.1.1.10/24, seen outside as 198.51.100.11 or as the Elastic IP
#   pbx-b   10.1.2.10/24, seen outside as 198.51.100.12 or as the Elastic IP
#
# The witness, the API and the phone are outside, and reach no private address. No route leaves the
# switch, the keys are dummies, and the metadata look-up is off.
. "$here/asterisk/site.sh"
debian_name=cloud
debian_packages+=(awscli hcloud-cli)
address=198.51.100.10
providers=/usr/lib/replicator/providers

# Boots the machines, with the product installed and a plain Asterisk on pbx-a.
start_cloud() {
    local n
    need nft
    need_site
    make_site cloud pbx-a pbx-b pbx-w
    outside sysctl -q net.ipv4.conf.{all,br1}.{send_redirects,rp_filter}=0
    outside ip route add 198.51.100.0/24 dev br1 src 203.0.113.1
    mkdir "$T/cloud" && touch "$T"/cloud/{private,floating} && echo pbx-a > "$T/cloud/elastic"
    (outside setsid "$here/cloud/provider.py" "$T/cloud" >> "$T/provider.log" 2>&1 &)
    for n in pbx-a pbx-b; do put_in_subnet $n "10.1.${number_of[$n]}"; done
    without_phone_system pbx-w
    power_on pbx-a pbx-b pbx-w
    for n in pbx-a pbx-b pbx-w; do install_product $n; done
    for n in pbx-a pbx-b; do
        put $n $providers "$tools"/manager/providers/*
        set_up_odbc $n
    done
    set_up_asterisk pbx-a
}

# put_in_subnet HOST PREFIX: prepares a machine that is still off
put_in_subnet() {
    local etc=$T/$1/changes/etc
    outside ip address add "$2.1/24" dev br1
    mkdir -p "$etc"/{replicator,systemd/system/sysinit.target.wants}
    ln -s ../subnet.service "$etc/systemd/system/sysinit.target.wants/"
    cat > "$etc/systemd/system/subnet.service" << END
[Unit]
DefaultDependencies=no
Before=sysinit.target
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=sh -ec 'ip link del eth0; ip -4 address flush eth1; ip address add $2.10/24 dev eth1; ip route add default via $2.1'
END
    printf '%s\n' AWS_EC2_METADATA_DISABLED=true AWS_DEFAULT_REGION=test-1 AWS_SECRET_ACCESS_KEY=dummy \
        {AWS_ACCESS_KEY_ID,HCLOUD_TOKEN}="dummy-$1" {AWS_ENDPOINT_URL=,HCLOUD_ENDPOINT=}http://203.0.113.1:8080 |
        sed '/^HCLOUD_ENDPOINT/s|$|/v1|' > "$etc/replicator/provider.env"
}

# Starts the phone, which sends its audio where the server's answer says.
start_phone() {
    : > "$T/call.log"
    (outside setsid "$here/asterisk/held_call.py" $address --follow-sdp >> "$T/call.log" 2>&1 &)
}

# fault NAME and mend NAME switch a fault of provider.py on and off.
fault() { touch "$T/cloud/$1"; }
mend() { rm "$T/cloud/$1"; }
# is_routed KIND HOST
is_routed() { [ "$(< "$T/cloud/$1")" = "$2" ]; }
