# shellcheck shell=bash disable=SC2154,SC2034
# The drill names an untested peer of chan_sip, and one of two long numbers that begin alike. It does not
# name the trunks and the port that were deleted without a reload.
spoils_site
at_active "echo 192.0.2.1 carrier.test >> /etc/hosts"
at_active "cd /etc/asterisk && cat > sip.conf && sed -i /chan_sip/d modules.conf &&
    sed -i 's/^bindaddr.*/bindaddr = 0.0.0.0/' manager.conf && systemctl restart asterisk" << 'END'
[general]
udpbindaddr = 0.0.0.0:5160
srvlookup = no
register => 00493012345601@192.0.2.1:5090
register => 00493012345602@carrier.test:5090
register => retired@192.0.2.1:5090
[plain]
type = peer
host = carrier.test
[retired]
type = peer
host = 192.0.2.1
END
for text in '"untested-trunk":"sip/plain"' '"sip/004930123456",2' '"registration":"sip/retired"' :5038; do
    wait_for 20 "the record has $text" has_recorded "$text"
done
at_active "cd /etc/asterisk && sed -i '/^.retired/,\$d; /retired@/d' sip.conf && sed -i '/^.carrier/,\$d' pjsip.conf &&
    sed -i 's/^bindaddr.*/bindaddr = 127.0.0.1/' manager.conf"
drill_says 1 'lack the trunk "sip/plain" and one of 2 registrations of the trunk "sip/004930123456", which' "the drill failed on $standby:"
[ "$(grep -c ^Lost: "$T/drill.log")" = 1 ] || die "the drill names a deleted item: $(< "$T/drill.log")"
has_verdict "$active" "it lacked.*sip/plain.*last-choice"
at_active "replctl service accept | grep 'Accepted: .*sip/plain' && ! replctl status --all | grep last-choice"
