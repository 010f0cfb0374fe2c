# shellcheck shell=bash disable=SC2154,SC2034
# A drill names a known fault, and fails only for a new one. That failure lasts until it is accepted.
both "mkdir /opt/known"
at_active "ln -s /opt/known /var/spool/asterisk/known && ln -s /opt/new /var/spool/asterisk/new && systemctl reload replicator-failover@pbx"
has_verdict "$active" "^pbx is degraded.*/opt/known"
run "$standby" "mkdir /opt/new"
drill_says 1 "known before the drill: [^;]*/opt/known" "$standby: failed: [^;]*/opt/new" "no new finding" "the drill failed on $standby:"
! grep -q "failed: .*/opt/known" "$T/drill" || die "the drill fails for a known fault"
at_active "rm /var/spool/asterisk/{known,new}"
both "rm -rf /opt/{known,new} && systemctl reload replicator-failover@pbx"
has_verdict "$active" "^pbx is degraded.*$standby has failed the last drill"
at_active "replctl service accept | grep 'Accepted: $standby has failed'"
