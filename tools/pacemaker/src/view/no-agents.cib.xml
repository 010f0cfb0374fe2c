<cib crm_feature_set="3.16.1" validate-with="pacemaker-3.9" epoch="8" num_updates="115" admin_epoch="0" cib-last-written="Mon Jan  4 05:08:07 2027" update-origin="pbx-a" update-client="cibadmin" update-user="root" have-quorum="1" dc-uuid="1">
  <configuration>
    <crm_config>
      <cluster_property_set id="cib-bootstrap-options">
        <nvpair id="cib-bootstrap-options-have-watchdog" name="have-watchdog" value="false"/>
        <nvpair id="cib-bootstrap-options-dc-version" name="dc-version" value="2.1.5-a3f44794f94"/>
        <nvpair id="cib-bootstrap-options-cluster-infrastructure" name="cluster-infrastructure" value="corosync"/>
        <nvpair id="cib-bootstrap-options-cluster-name" name="cluster-name" value="pbx"/>
        <nvpair id="cib-bootstrap-options-load-threshold" name="load-threshold" value="5000%"/>
        <nvpair id="cib-bootstrap-options-node-action-limit" name="node-action-limit" value="16"/>
        <nvpair name="no-quorum-policy" value="freeze" id="cib-bootstrap-options-no-quorum-policy"/>
        <nvpair name="fence-reaction" value="panic" id="cib-bootstrap-options-fence-reaction"/>
        <nvpair name="dc-deadtime" value="2s" id="cib-bootstrap-options-dc-deadtime"/>
        <nvpair name="cluster-recheck-interval" value="60s" id="cib-bootstrap-options-cluster-recheck-interval"/>
      </cluster_property_set>
    </crm_config>
    <nodes>
      <node id="1" uname="pbx-a"/>
      <node id="2" uname="pbx-b"/>
      <node id="3" uname="pbx-c"/>
    </nodes>
    <resources>
      <primitive id="fence" class="stonith" type="fence_repl">
        <instance_attributes id="fence-instance_attributes">
          <nvpair name="config" value="/etc/replicator/pbx.toml" id="fence-instance_attributes-config"/>
        </instance_attributes>
        <meta_attributes id="fence-meta_attributes">
          <nvpair name="provides" value="unfencing" id="fence-meta_attributes-provides"/>
          <nvpair name="requires" value="quorum" id="fence-meta_attributes-requires"/>
          <nvpair name="resource-stickiness" value="200" id="fence-meta_attributes-resource-stickiness"/>
          <nvpair name="failure-timeout" value="180s" id="fence-meta_attributes-failure-timeout"/>
        </meta_attributes>
        <operations>
          <op name="monitor" interval="30s" timeout="20s" id="fence-monitor-30s"/>
        </operations>
      </primitive>
      <group id="g_pbx">
        <meta_attributes id="g_pbx-meta_attributes">
          <nvpair name="multiple-active" value="stop_unexpected" id="g_pbx-meta_attributes-multiple-active"/>
          <nvpair name="resource-stickiness" value="200" id="g_pbx-meta_attributes-resource-stickiness"/>
          <nvpair name="failure-timeout" value="180s" id="g_pbx-meta_attributes-failure-timeout"/>
        </meta_attributes>
        <primitive id="disk" class="ocf" provider="replicator" type="nbd">
          <instance_attributes id="disk-instance_attributes">
            <nvpair name="volume" value="data" id="disk-instance_attributes-volume"/>
            <nvpair name="device" value="/dev/pbx-data" id="disk-instance_attributes-device"/>
            <nvpair name="socket" value="/run/replicator/pbx/nbd.sock" id="disk-instance_attributes-socket"/>
          </instance_attributes>
          <operations>
            <op name="start" timeout="40s" interval="0" id="disk-start-0"/>
            <op name="stop" timeout="40s" interval="0" id="disk-stop-0"/>
            <op name="monitor" interval="3s" timeout="20s" id="disk-monitor-3s"/>
          </operations>
        </primitive>
        <primitive id="files" class="ocf" provider="heartbeat" type="Filesystem">
          <instance_attributes id="files-instance_attributes">
            <nvpair name="device" value="/dev/pbx-data" id="files-instance_attributes-device"/>
            <nvpair name="directory" value="/srv/pbx" id="files-instance_attributes-directory"/>
            <nvpair name="fstype" value="ext4" id="files-instance_attributes-fstype"/>
          </instance_attributes>
          <operations>
            <op name="start" timeout="60s" interval="0" id="files-start-0"/>
            <op name="stop" timeout="60s" interval="0" id="files-stop-0"/>
            <op name="monitor" interval="10s" timeout="40s" id="files-monitor-10s"/>
            <op name="monitor" interval="30s" timeout="24h" id="files-monitor-30s">
              <instance_attributes id="files-monitor-30s-instance_attributes">
                <nvpair name="OCF_CHECK_LEVEL" value="20" id="files-monitor-30s-instance_attributes-OCF_CHECK_LEVEL"/>
              </instance_attributes>
            </op>
          </operations>
        </primitive>
        <primitive id="address" class="ocf" provider="heartbeat" type="IPaddr2">
          <instance_attributes id="address-instance_attributes">
            <nvpair name="ip" value="192.0.2.10" id="address-instance_attributes-ip"/>
            <nvpair name="cidr_netmask" value="24" id="address-instance_attributes-cidr_netmask"/>
          </instance_attributes>
          <operations>
            <op name="start" timeout="20s" interval="0" id="address-start-0"/>
            <op name="stop" timeout="20s" interval="0" id="address-stop-0"/>
            <op name="monitor" interval="5s" timeout="20s" id="address-monitor-5s"/>
          </operations>
        </primitive>
        <primitive id="source" class="ocf" provider="replicator" type="source">
          <instance_attributes id="source-instance_attributes">
            <nvpair name="ip" value="192.0.2.10" id="source-instance_attributes-ip"/>
          </instance_attributes>
          <operations>
            <op name="start" timeout="20s" interval="0" id="source-start-0"/>
            <op name="stop" timeout="20s" interval="0" id="source-stop-0"/>
            <op name="monitor" interval="10s" timeout="20s" id="source-monitor-10s"/>
          </operations>
        </primitive>
        <primitive id="asterisk" class="systemd" type="asterisk">
          <operations>
            <op name="start" timeout="100s" interval="0" id="asterisk-start-0"/>
            <op name="stop" timeout="100s" interval="0" id="asterisk-stop-0"/>
            <op name="monitor" interval="5s" timeout="100s" id="asterisk-monitor-5s"/>
          </operations>
        </primitive>
      </group>
      <clone id="cl_unfence">
        <primitive id="unfence" class="ocf" provider="pacemaker" type="Dummy">
          <meta_attributes id="unfence-meta_attributes">
            <nvpair name="requires" value="unfencing" id="unfence-meta_attributes-requires"/>
          </meta_attributes>
        </primitive>
      </clone>
      <clone id="cl_reset">
        <meta_attributes id="cl_reset-meta_attributes">
          <nvpair name="resource-stickiness" value="200" id="cl_reset-meta_attributes-resource-stickiness"/>
          <nvpair name="failure-timeout" value="180s" id="cl_reset-meta_attributes-failure-timeout"/>
        </meta_attributes>
        <primitive id="reset" class="systemd" type="replicator-reset@pbx">
          <operations>
            <op name="start" timeout="100s" interval="0" id="reset-start-0"/>
            <op name="stop" timeout="100s" interval="0" id="reset-stop-0"/>
            <op name="monitor" interval="30s" timeout="100s" id="reset-monitor-30s"/>
          </operations>
        </primitive>
      </clone>
      <clone id="ms_repl">
        <meta_attributes id="ms_repl-meta_attributes">
          <nvpair name="promotable" value="true" id="ms_repl-meta_attributes-promotable"/>
          <nvpair name="promoted-max" value="1" id="ms_repl-meta_attributes-promoted-max"/>
          <nvpair name="notify" value="true" id="ms_repl-meta_attributes-notify"/>
          <nvpair name="interleave" value="true" id="ms_repl-meta_attributes-interleave"/>
          <nvpair name="resource-stickiness" value="200" id="ms_repl-meta_attributes-resource-stickiness"/>
          <nvpair name="failure-timeout" value="180s" id="ms_repl-meta_attributes-failure-timeout"/>
        </meta_attributes>
        <primitive id="repl" class="ocf" provider="replicator" type="volume">
          <instance_attributes id="repl-instance_attributes">
            <nvpair name="config" value="/etc/replicator/pbx.toml" id="repl-instance_attributes-config"/>
            <nvpair name="unit" value="repld@pbx.service" id="repl-instance_attributes-unit"/>
          </instance_attributes>
          <operations>
            <op name="start" timeout="60s" interval="0" id="repl-start-0"/>
            <op name="stop" timeout="60s" interval="0" id="repl-stop-0"/>
            <op name="promote" timeout="90s" interval="0" id="repl-promote-0"/>
            <op name="demote" timeout="60s" interval="0" id="repl-demote-0"/>
            <op name="notify" timeout="20s" interval="0" id="repl-notify-0"/>
            <op name="monitor" interval="3s" role="Promoted" timeout="20s" on-fail="demote" id="repl-monitor-3s"/>
            <op name="monitor" interval="4s" role="Unpromoted" timeout="20s" id="repl-monitor-4s"/>
          </operations>
        </primitive>
      </clone>
    </resources>
    <constraints>
      <rsc_colocation id="g_pbx_with_ms_repl" score="INFINITY" rsc="g_pbx" with-rsc="ms_repl" with-rsc-role="Promoted"/>
      <rsc_order id="g_pbx_after_ms_repl" kind="Mandatory" first="ms_repl" first-action="promote" then="g_pbx" then-action="start"/>
    </constraints>
    <rsc_defaults>
      <meta_attributes id="rsc-options">
        <nvpair name="requires" value="fencing" id="rsc-options-requires"/>
      </meta_attributes>
    </rsc_defaults>
  </configuration>
  <status>
    <node_state id="3" uname="pbx-c" in_ccm="true" crmd="online" join="member" expected="member">
      <transient_attributes id="3">
        <instance_attributes id="status-3">
          <nvpair id="status-3-.feature-set" name="#feature-set" value="3.16.1"/>
          <nvpair id="status-3-.node-unfenced" name="#node-unfenced" value="1799039289"/>
          <nvpair id="status-3-.digests-all" name="#digests-all" value="fence:fence_repl:d72f7d4a7d2683fd0cdc10944a5609f9,"/>
          <nvpair id="status-3-.digests-secure" name="#digests-secure" value="fence:fence_repl:d72f7d4a7d2683fd0cdc10944a5609f9,"/>
        </instance_attributes>
      </transient_attributes>
      <lrm id="3">
        <lrm_resources>
          <lrm_resource id="disk" type="nbd" class="ocf" provider="replicator">
            <lrm_rsc_op id="disk_last_0" operation_key="disk_monitor_0" operation="monitor" crm_feature_set="3.16.1" exit-reason="nbd: No such file or directory" rc-code="5" op-status="7" interval="0"/>
            <lrm_rsc_op id="disk_last_failure_0" operation_key="disk_monitor_0" operation="monitor" crm_feature_set="3.16.1" exit-reason="nbd: No such file or directory" rc-code="5" op-status="7" interval="0"/>
          </lrm_resource>
          <lrm_resource id="source" type="source" class="ocf" provider="replicator">
            <lrm_rsc_op id="source_last_0" operation_key="source_monitor_0" operation="monitor" crm_feature_set="3.16.1" exit-reason="source: No such file or directory" rc-code="5" op-status="7" interval="0"/>
            <lrm_rsc_op id="source_last_failure_0" operation_key="source_monitor_0" operation="monitor" crm_feature_set="3.16.1" exit-reason="source: No such file or directory" rc-code="5" op-status="7" interval="0"/>
          </lrm_resource>
          <lrm_resource id="asterisk" type="asterisk" class="systemd">
            <lrm_rsc_op id="asterisk_last_0" operation_key="asterisk_monitor_0" operation="monitor" crm_feature_set="3.16.1" exit-reason="" rc-code="7" op-status="0" interval="0"/>
          </lrm_resource>
          <lrm_resource id="reset" type="replicator-reset@pbx" class="systemd">
            <lrm_rsc_op id="reset_last_0" operation_key="reset_start_0" operation="start" crm_feature_set="3.16.1" exit-reason="" rc-code="0" op-status="0" interval="0"/>
            <lrm_rsc_op id="reset_monitor_30000" operation_key="reset_monitor_30000" operation="monitor" crm_feature_set="3.16.1" exit-reason="" rc-code="0" op-status="0" interval="30000"/>
          </lrm_resource>
          <lrm_resource id="repl" type="volume" class="ocf" provider="replicator">
            <lrm_rsc_op id="repl_last_0" operation_key="repl_monitor_0" operation="monitor" crm_feature_set="3.16.1" exit-reason="volume: No such file or directory" rc-code="5" op-status="7" interval="0"/>
            <lrm_rsc_op id="repl_last_failure_0" operation_key="repl_monitor_0" operation="monitor" crm_feature_set="3.16.1" exit-reason="volume: No such file or directory" rc-code="5" op-status="7" interval="0"/>
          </lrm_resource>
          <lrm_resource id="address" type="IPaddr2" class="ocf" provider="heartbeat">
            <lrm_rsc_op id="address_last_0" operation_key="address_monitor_0" operation="monitor" crm_feature_set="3.16.1" exit-reason="" rc-code="7" op-status="0" interval="0"/>
          </lrm_resource>
          <lrm_resource id="files" type="Filesystem" class="ocf" provider="heartbeat">
            <lrm_rsc_op id="files_last_0" operation_key="files_monitor_0" operation="monitor" crm_feature_set="3.16.1" exit-reason="" rc-code="7" op-status="0" interval="0"/>
          </lrm_resource>
          <lrm_resource id="fence" type="fence_repl" class="stonith">
            <lrm_rsc_op id="fence_last_0" operation_key="fence_monitor_0" operation="monitor" crm_feature_set="3.16.1" exit-reason="" rc-code="7" op-status="0" interval="0"/>
          </lrm_resource>
          <lrm_resource id="unfence" type="Dummy" class="ocf" provider="pacemaker">
            <lrm_rsc_op id="unfence_last_0" operation_key="unfence_start_0" operation="start" crm_feature_set="3.16.1" exit-reason="" rc-code="0" op-status="0" interval="0"/>
          </lrm_resource>
        </lrm_resources>
      </lrm>
    </node_state>
    <node_state id="1" uname="pbx-a" in_ccm="true" crmd="online" join="member" expected="member">
      <lrm id="1">
        <lrm_resources>
          <lrm_resource id="asterisk" type="asterisk" class="systemd">
            <lrm_rsc_op id="asterisk_last_0" operation_key="asterisk_start_0" operation="start" crm_feature_set="3.16.1" exit-reason="" rc-code="0" op-status="0" interval="0"/>
            <lrm_rsc_op id="asterisk_monitor_5000" operation_key="asterisk_monitor_5000" operation="monitor" crm_feature_set="3.16.1" exit-reason="" rc-code="0" op-status="0" interval="5000"/>
          </lrm_resource>
          <lrm_resource id="reset" type="replicator-reset@pbx" class="systemd">
            <lrm_rsc_op id="reset_last_0" operation_key="reset_start_0" operation="start" crm_feature_set="3.16.1" exit-reason="" rc-code="0" op-status="0" interval="0"/>
            <lrm_rsc_op id="reset_monitor_30000" operation_key="reset_monitor_30000" operation="monitor" crm_feature_set="3.16.1" exit-reason="" rc-code="0" op-status="0" interval="30000"/>
          </lrm_resource>
          <lrm_resource id="disk" type="nbd" class="ocf" provider="replicator">
            <lrm_rsc_op id="disk_last_0" operation_key="disk_start_0" operation="start" crm_feature_set="3.16.1" exit-reason="" rc-code="0" op-status="0" interval="0"/>
            <lrm_rsc_op id="disk_monitor_3000" operation_key="disk_monitor_3000" operation="monitor" crm_feature_set="3.16.1" exit-reason="" rc-code="0" op-status="0" interval="3000"/>
          </lrm_resource>
          <lrm_resource id="address" type="IPaddr2" class="ocf" provider="heartbeat">
            <lrm_rsc_op id="address_last_0" operation_key="address_start_0" operation="start" crm_feature_set="3.16.1" exit-reason="" rc-code="0" op-status="0" interval="0"/>
            <lrm_rsc_op id="address_monitor_5000" operation_key="address_monitor_5000" operation="monitor" crm_feature_set="3.16.1" exit-reason="" rc-code="0" op-status="0" interval="5000"/>
          </lrm_resource>
          <lrm_resource id="source" type="source" class="ocf" provider="replicator">
            <lrm_rsc_op id="source_last_0" operation_key="source_start_0" operation="start" crm_feature_set="3.16.1" exit-reason="" rc-code="0" op-status="0" interval="0"/>
            <lrm_rsc_op id="source_monitor_10000" operation_key="source_monitor_10000" operation="monitor" crm_feature_set="3.16.1" exit-reason="" rc-code="0" op-status="0" interval="10000"/>
          </lrm_resource>
          <lrm_resource id="repl" type="volume" class="ocf" provider="replicator">
            <lrm_rsc_op id="repl_last_0" operation_key="repl_promote_0" operation="promote" crm_feature_set="3.16.1" exit-reason="" rc-code="0" op-status="0" interval="0"/>
            <lrm_rsc_op id="repl_monitor_3000" operation_key="repl_monitor_3000" operation="monitor" crm_feature_set="3.16.1" exit-reason="" rc-code="8" op-status="0" interval="3000"/>
          </lrm_resource>
          <lrm_resource id="files" type="Filesystem" class="ocf" provider="heartbeat">
            <lrm_rsc_op id="files_last_0" operation_key="files_start_0" operation="start" crm_feature_set="3.16.1" exit-reason="" rc-code="0" op-status="0" interval="0"/>
            <lrm_rsc_op id="files_monitor_30000" operation_key="files_monitor_30000" operation="monitor" crm_feature_set="3.16.1" exit-reason="" rc-code="0" op-status="0" interval="30000"/>
            <lrm_rsc_op id="files_monitor_10000" operation_key="files_monitor_10000" operation="monitor" crm_feature_set="3.16.1" exit-reason="" rc-code="0" op-status="0" interval="10000"/>
          </lrm_resource>
          <lrm_resource id="fence" type="fence_repl" class="stonith">
            <lrm_rsc_op id="fence_last_0" operation_key="fence_start_0" operation="start" crm_feature_set="3.16.1" exit-reason="" rc-code="0" op-status="0" interval="0"/>
            <lrm_rsc_op id="fence_monitor_30000" operation_key="fence_monitor_30000" operation="monitor" crm_feature_set="3.16.1" exit-reason="" rc-code="0" op-status="0" interval="30000"/>
          </lrm_resource>
          <lrm_resource id="unfence" type="Dummy" class="ocf" provider="pacemaker">
            <lrm_rsc_op id="unfence_last_0" operation_key="unfence_start_0" operation="start" crm_feature_set="3.16.1" exit-reason="" rc-code="0" op-status="0" interval="0"/>
          </lrm_resource>
        </lrm_resources>
      </lrm>
      <transient_attributes id="1">
        <instance_attributes id="status-1">
          <nvpair id="status-1-.feature-set" name="#feature-set" value="3.16.1"/>
          <nvpair id="status-1-.node-unfenced" name="#node-unfenced" value="1799039289"/>
          <nvpair id="status-1-.digests-all" name="#digests-all" value="fence:fence_repl:d72f7d4a7d2683fd0cdc10944a5609f9,"/>
          <nvpair id="status-1-.digests-secure" name="#digests-secure" value="fence:fence_repl:d72f7d4a7d2683fd0cdc10944a5609f9,"/>
          <nvpair id="status-1-master-repl" name="master-repl" value="10100"/>
        </instance_attributes>
      </transient_attributes>
    </node_state>
    <node_state id="2" uname="pbx-b" in_ccm="true" crmd="online" join="member" expected="member">
      <transient_attributes id="2">
        <instance_attributes id="status-2">
          <nvpair id="status-2-.feature-set" name="#feature-set" value="3.16.1"/>
          <nvpair id="status-2-.node-unfenced" name="#node-unfenced" value="1799039289"/>
          <nvpair id="status-2-.digests-all" name="#digests-all" value="fence:fence_repl:d72f7d4a7d2683fd0cdc10944a5609f9,"/>
          <nvpair id="status-2-.digests-secure" name="#digests-secure" value="fence:fence_repl:d72f7d4a7d2683fd0cdc10944a5609f9,"/>
        </instance_attributes>
      </transient_attributes>
      <lrm id="2">
        <lrm_resources>
          <lrm_resource id="disk" type="nbd" class="ocf" provider="replicator">
            <lrm_rsc_op id="disk_last_0" operation_key="disk_monitor_0" operation="monitor" crm_feature_set="3.16.1" exit-reason="nbd: No such file or directory" rc-code="5" op-status="7" interval="0"/>
            <lrm_rsc_op id="disk_last_failure_0" operation_key="disk_monitor_0" operation="monitor" crm_feature_set="3.16.1" exit-reason="nbd: No such file or directory" rc-code="5" op-status="7" interval="0"/>
          </lrm_resource>
          <lrm_resource id="source" type="source" class="ocf" provider="replicator">
            <lrm_rsc_op id="source_last_0" operation_key="source_monitor_0" operation="monitor" crm_feature_set="3.16.1" exit-reason="source: No such file or directory" rc-code="5" op-status="7" interval="0"/>
            <lrm_rsc_op id="source_last_failure_0" operation_key="source_monitor_0" operation="monitor" crm_feature_set="3.16.1" exit-reason="source: No such file or directory" rc-code="5" op-status="7" interval="0"/>
          </lrm_resource>
          <lrm_resource id="asterisk" type="asterisk" class="systemd">
            <lrm_rsc_op id="asterisk_last_0" operation_key="asterisk_monitor_0" operation="monitor" crm_feature_set="3.16.1" exit-reason="" rc-code="7" op-status="0" interval="0"/>
          </lrm_resource>
          <lrm_resource id="reset" type="replicator-reset@pbx" class="systemd">
            <lrm_rsc_op id="reset_last_0" operation_key="reset_start_0" operation="start" crm_feature_set="3.16.1" exit-reason="" rc-code="0" op-status="0" interval="0"/>
            <lrm_rsc_op id="reset_monitor_30000" operation_key="reset_monitor_30000" operation="monitor" crm_feature_set="3.16.1" exit-reason="" rc-code="0" op-status="0" interval="30000"/>
          </lrm_resource>
          <lrm_resource id="repl" type="volume" class="ocf" provider="replicator">
            <lrm_rsc_op id="repl_last_0" operation_key="repl_monitor_0" operation="monitor" crm_feature_set="3.16.1" exit-reason="volume: No such file or directory" rc-code="5" op-status="7" interval="0"/>
            <lrm_rsc_op id="repl_last_failure_0" operation_key="repl_monitor_0" operation="monitor" crm_feature_set="3.16.1" exit-reason="volume: No such file or directory" rc-code="5" op-status="7" interval="0"/>
          </lrm_resource>
          <lrm_resource id="files" type="Filesystem" class="ocf" provider="heartbeat">
            <lrm_rsc_op id="files_last_0" operation_key="files_monitor_0" operation="monitor" crm_feature_set="3.16.1" exit-reason="" rc-code="7" op-status="0" interval="0"/>
          </lrm_resource>
          <lrm_resource id="address" type="IPaddr2" class="ocf" provider="heartbeat">
            <lrm_rsc_op id="address_last_0" operation_key="address_monitor_0" operation="monitor" crm_feature_set="3.16.1" exit-reason="" rc-code="7" op-status="0" interval="0"/>
          </lrm_resource>
          <lrm_resource id="fence" type="fence_repl" class="stonith">
            <lrm_rsc_op id="fence_last_0" operation_key="fence_monitor_0" operation="monitor" crm_feature_set="3.16.1" exit-reason="" rc-code="7" op-status="0" interval="0"/>
          </lrm_resource>
          <lrm_resource id="unfence" type="Dummy" class="ocf" provider="pacemaker">
            <lrm_rsc_op id="unfence_last_0" operation_key="unfence_start_0" operation="start" crm_feature_set="3.16.1" exit-reason="" rc-code="0" op-status="0" interval="0"/>
          </lrm_resource>
        </lrm_resources>
      </lrm>
    </node_state>
  </status>
</cib>
