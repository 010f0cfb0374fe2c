# shellcheck shell=bash disable=SC2154,SC2034
# The drill names the gateways and the audio ports that the standby's firewall blocks.
spoils_site
need nft
. "$here/asterisk/carrier.sh"
start_carrier
for pair in account:true carrier:false; do
    at_active "cat > /etc/freeswitch/sip_profiles/external/${pair%:*}.xml" << END
<gateway name="${pair%:*}">
  <param name="proxy" value="192.0.2.1:5090"/><param name="username" value="office"/><param name="password" value="secret"/>
  <param name="register" value="${pair#*:}"/><param name="ping" value="5"/>
</gateway>
END
done
fs "sofia profile external rescan" > /dev/null
has_registered() { fs "sofia status" | grep -w REGED > /dev/null; }
wait_for 10 "the gateway registers" has_registered
block_packets "$standby" output "udp dport 5090"
block_packets "$standby" input "udp dport 30000-32768"
drill_says 1 "$active: offers [^:]* certificates, [0-9] trunks and [0-9]+ modules" "reaches audio port $address:32768 there" \
    'lack the trunk "account" and the trunk "carrier",' "the drill failed on $standby:"
