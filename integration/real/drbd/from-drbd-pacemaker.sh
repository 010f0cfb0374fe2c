#!/bin/bash
# Tests the switch and the switch-back under a live Pacemaker, with real DRBD 8.4 and its own agent.
# Pacemaker's node names differ from the host names, its schema is old, and DRBD's primitive has a
# target-role. Each command is killed at several steps, and loses power once.
. "$(dirname "$0")/../lib.sh"
need corosync pacemakerd cibadmin crm
. "$here/drbd/eight-site.sh"

cat > "$T/pacemaker" << 'END'
grep -E '^(root|hacluster):' $share/passwd > /etc/passwd
grep -E '^(root|haclient):' $share/group > /etc/group
mkdir -p /etc/corosync /dev/shm /var/lib/{corosync,pacemaker} /run/{ocf/resource.d,crm,resource-agents} /var/lib/replicator/.pacemaker/{cib,cores,pengine,blackbox}
mount -t tmpfs tmpfs /dev/shm
mount -t tmpfs tmpfs /var/log
mkdir /var/log/pacemaker
mount --bind /var/lib/replicator/.pacemaker /var/lib/pacemaker
chown -R hacluster:haclient /var/lib/pacemaker /var/log/pacemaker /run/crm
cp -a /usr/lib/ocf/lib /run/ocf/
cp -a /usr/lib/ocf/resource.d/{heartbeat,linbit,pacemaker} /run/ocf/resource.d/
cp -r $share/ocf /run/ocf/resource.d/replicator
mount --bind /run/ocf /usr/lib/ocf
mount --bind /run/bin /usr/local/bin
ln -sfn /proc/self/fd /dev/fd
cp $share/corosync.conf /etc/corosync/
setsid corosync -f >> $share/corosync.log 2>&1 < /dev/null &
until corosync-cfgtool -s > /dev/null 2>&1; do sleep 0.5; done
PCMK_logfile=/var/log/pacemaker/pacemaker.log PCMK_logfacility=none setsid pacemakerd >> $share/pacemakerd.log 2>&1 < /dev/null &
until cibadmin --query > /dev/null 2>&1; do sleep 1; done
END
for n in pbx-a pbx-b; do
    cp "$T/pacemaker" /etc/{passwd,group} "$T/$n/share/"
    cat > "$T/$n/share/corosync.conf" << 'END'
totem {
  version: 2
  cluster_name: pbx
  token: 20000
  crypto_cipher: none
  crypto_hash: none
}
nodelist {
  node {
    name: first
    nodeid: 1
    ring0_addr: 10.77.0.1
  }
  node {
    name: second
    nodeid: 2
    ring0_addr: 10.77.0.2
  }
}
quorum {
  provider: corosync_votequorum
}
system {
  sched_rr: no
  move_to_root_cgroup: no
}
logging {
  to_stderr: yes
  to_syslog: no
}
END
    run $n "share=/mnt/share; . \$share/pacemaker"
done
cat > "$T/pbx-a/share/configuration.xml" << 'END'
<configuration>
  <crm_config><cluster_property_set id="cib-bootstrap-options">
    <nvpair id="o-fencing" name="stonith-enabled" value="false"/><nvpair id="o-quorum" name="no-quorum-policy" value="ignore"/>
  </cluster_property_set></crm_config>
  <nodes><node id="1" uname="first"/><node id="2" uname="second"/></nodes>
  <resources>
    <master id="ms">
      <meta_attributes id="ms-meta"><nvpair id="ms-notify" name="notify" value="true"/></meta_attributes>
      <primitive id="drbd" class="ocf" provider="linbit" type="drbd">
        <instance_attributes id="drbd-params"><nvpair id="drbd-resource" name="drbd_resource" value="r0"/></instance_attributes>
        <operations>
          <op id="drbd-master" name="monitor" interval="59s" role="Master"/><op id="drbd-slave" name="monitor" interval="61s" role="Slave"/>
        </operations>
        <meta_attributes id="drbd-meta"><nvpair id="drbd-role" name="target-role" value="Started"/></meta_attributes>
      </primitive>
    </master>
    <group id="g">
      <primitive id="fs" class="ocf" provider="heartbeat" type="Filesystem"><instance_attributes id="fs-params">
        <nvpair id="fs-device" name="device" value="/dev/drbd0"/><nvpair id="fs-directory" name="directory" value="/srv/pbx"/>
        <nvpair id="fs-type" name="fstype" value="xfs"/>
      </instance_attributes></primitive>
      <primitive id="tel" class="ocf" provider="pacemaker" type="Dummy"/>
    </group>
  </resources>
  <constraints>
    <rsc_colocation id="c" score="INFINITY" rsc="g" with-rsc="ms" with-rsc-role="Master"/>
    <rsc_order id="o" first="ms" first-action="promote" then="g" then-action="start"/>
    <rsc_location id="l" rsc="g" node="first" score="100"/>
  </constraints>
  <op_defaults><meta_attributes id="op-meta"><nvpair id="op-timeout" name="timeout" value="120s"/></meta_attributes></op_defaults>
</configuration>
END
runs_on() { on pbx-a "crm_resource --resource tel --locate" | grep -q "running on: $1"; }
has_two_nodes() { on pbx-a "crm_mon -1" | grep -q 'Online: \[ first second \]'; }
wait_for 120 "the cluster has formed" has_two_nodes
run pbx-a "cibadmin --replace --scope configuration --xml-file /mnt/share/configuration.xml &&
    cibadmin --modify --xml-text '<cib validate-with=\"pacemaker-3.2\"/>'"
wait_for 120 "the service runs" runs_on first
calls=0
# calls DEVICE: checks that the service runs on that device of pbx-a and has every earlier record,
# then appends another
calls() {
    runs_on first || die "the service does not run"
    run pbx-a "[ \$(findmnt -n -o SOURCE /srv/pbx) = $1 ] && touch /srv/pbx/calls && seq $calls | cmp - /srv/pbx/calls &&
        echo $((calls + 1)) >> /srv/pbx/calls && sync -f /srv/pbx"
    calls=$((calls + 1))
}
configuration() { on pbx-a "cibadmin --query --scope resources && cibadmin --query --scope constraints"; }
calls /dev/drbd0
configuration > "$T/before.xml"
prepare
switch=$(step "$steps" "The switch") back=$(step "$steps" "Only to go back")
say "Pacemaker serves from DRBD"

refused pbx-a "omit --service" "$switch --service calls"
refused pbx-a "Pacemaker manages ms" "replctl drbd adopt r0"
run pbx-a "$switch --dry-run | grep pacemaker-3.2"
for point in "before crm_resource --wait" "after drbdadm down" "after systemctl enable --now" "before crm_resource --refresh"; do
    interrupt kill "$point" "$switch"
done
run pbx-a "$switch && ! systemctl is-enabled drbd.service"
calls /dev/nbd0
run pbx-b "$(step "$steps" "Then on every other host")"
say "switched"

refused pbx-a "Pacemaker manages ms" "replctl drbd revert r0"
interrupt kill "after crm_attribute" "$back"
interrupt power "after drbdmeta*restore-md" "$back"
wait_for 120 "the cluster has formed" has_two_nodes
interrupt kill "before crm_resource --refresh" "$back"
run pbx-a "$back"
calls /dev/drbd0
wait_for 60 "DRBD has copied the disk" is_synced
configuration | diff "$T/before.xml" - || die "the way back has not restored the configuration"
say "back on DRBD, with the old configuration"

interrupt power "after drbdadm -- --force wipe-md" "$switch"
wait_for 120 "the cluster has formed" has_two_nodes
run pbx-a "$switch"
calls /dev/nbd0
run pbx-b "echo r0 | $(step "$steps" "New writes have one copy")"
wait_for 30 "pbx-b has connected" on pbx-a "replctl drbd finish r0 --dry-run" > /dev/null
run pbx-a "$(step "$steps" "Finally") && crm_resource --wait && crm_standby --node first --update on"
wait_for 120 "the service has moved" runs_on second
run pbx-b "seq $calls | cmp - /srv/pbx/calls"
say "switched again and finished: the second host serves every record"
