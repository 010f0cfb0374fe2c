<pacemaker-result api-version="2.25" request="crm_mon --exclude=operations --output-as=xml --inactive">
  <pacemakerd sys_from="pacemakerd" state="running" last_updated="2027-01-04 05:08:21Z"/>
  <summary>
    <stack type="corosync"/>
    <current_dc present="true" version="2.1.5-a3f44794f94" name="pbx-a" id="1" with_quorum="true" mixed_version="false"/>
    <last_update time="Mon Jan  4 05:08:22 2027"/>
    <last_change time="Mon Jan  4 05:08:07 2027" user="root" client="cibadmin" origin="pbx-a"/>
    <nodes_configured number="3"/>
    <resources_configured number="15" disabled="0" blocked="0"/>
    <cluster_options stonith-enabled="true" symmetric-cluster="true" no-quorum-policy="freeze" maintenance-mode="false" stop-all-resources="false" stonith-timeout-ms="60000" priority-fencing-delay-ms="0"/>
  </summary>
  <nodes>
    <node name="pbx-a" id="1" online="true" standby="false" standby_onfail="false" maintenance="false" pending="false" unclean="false" health="green" feature_set="3.16.1" shutdown="false" expected_up="true" is_dc="true" resources_running="9" type="member"/>
    <node name="pbx-b" id="2" online="true" standby="false" standby_onfail="false" maintenance="false" pending="false" unclean="false" health="green" feature_set="3.16.1" shutdown="false" expected_up="true" is_dc="false" resources_running="2" type="member"/>
    <node name="pbx-c" id="3" online="true" standby="false" standby_onfail="false" maintenance="false" pending="false" unclean="false" health="green" feature_set="3.16.1" shutdown="false" expected_up="true" is_dc="false" resources_running="2" type="member"/>
  </nodes>
  <resources>
    <resource id="fence" resource_agent="stonith:fence_repl" role="Started" active="true" orphaned="false" blocked="false" managed="true" failed="false" failure_ignored="false" nodes_running_on="1">
      <node name="pbx-a" id="1" cached="true"/>
    </resource>
    <group id="g_pbx" number_resources="5" managed="true" disabled="false">
      <resource id="disk" resource_agent="ocf:replicator:nbd" role="Started" active="true" orphaned="false" blocked="false" managed="true" failed="false" failure_ignored="false" nodes_running_on="1">
        <node name="pbx-a" id="1" cached="true"/>
      </resource>
      <resource id="files" resource_agent="ocf:heartbeat:Filesystem" role="Started" active="true" orphaned="false" blocked="false" managed="true" failed="false" failure_ignored="false" nodes_running_on="1">
        <node name="pbx-a" id="1" cached="true"/>
      </resource>
      <resource id="address" resource_agent="ocf:heartbeat:IPaddr2" role="Started" active="true" orphaned="false" blocked="false" managed="true" failed="false" failure_ignored="false" nodes_running_on="1">
        <node name="pbx-a" id="1" cached="true"/>
      </resource>
      <resource id="source" resource_agent="ocf:replicator:source" role="Started" active="true" orphaned="false" blocked="false" managed="true" failed="false" failure_ignored="false" nodes_running_on="1">
        <node name="pbx-a" id="1" cached="true"/>
      </resource>
      <resource id="asterisk" resource_agent="systemd:asterisk" role="Started" active="true" orphaned="false" blocked="false" managed="true" failed="false" failure_ignored="false" nodes_running_on="1">
        <node name="pbx-a" id="1" cached="true"/>
      </resource>
    </group>
    <clone id="cl_unfence" multi_state="false" unique="false" managed="true" disabled="false" failed="false" failure_ignored="false">
      <resource id="unfence" resource_agent="ocf:pacemaker:Dummy" role="Started" active="true" orphaned="false" blocked="false" managed="true" failed="false" failure_ignored="false" nodes_running_on="1">
        <node name="pbx-c" id="3" cached="true"/>
      </resource>
      <resource id="unfence" resource_agent="ocf:pacemaker:Dummy" role="Started" active="true" orphaned="false" blocked="false" managed="true" failed="false" failure_ignored="false" nodes_running_on="1">
        <node name="pbx-a" id="1" cached="true"/>
      </resource>
      <resource id="unfence" resource_agent="ocf:pacemaker:Dummy" role="Started" active="true" orphaned="false" blocked="false" managed="true" failed="false" failure_ignored="false" nodes_running_on="1">
        <node name="pbx-b" id="2" cached="true"/>
      </resource>
    </clone>
    <clone id="cl_reset" multi_state="false" unique="false" managed="true" disabled="false" failed="false" failure_ignored="false">
      <resource id="reset" resource_agent="systemd:replicator-reset@pbx" role="Started" active="true" orphaned="false" blocked="false" managed="true" failed="false" failure_ignored="false" nodes_running_on="1">
        <node name="pbx-c" id="3" cached="true"/>
      </resource>
      <resource id="reset" resource_agent="systemd:replicator-reset@pbx" role="Started" active="true" orphaned="false" blocked="false" managed="true" failed="false" failure_ignored="false" nodes_running_on="1">
        <node name="pbx-a" id="1" cached="true"/>
      </resource>
      <resource id="reset" resource_agent="systemd:replicator-reset@pbx" role="Started" active="true" orphaned="false" blocked="false" managed="true" failed="false" failure_ignored="false" nodes_running_on="1">
        <node name="pbx-b" id="2" cached="true"/>
      </resource>
    </clone>
    <clone id="ms_repl" multi_state="true" unique="false" managed="true" disabled="false" failed="false" failure_ignored="false">
      <resource id="repl" resource_agent="ocf:replicator:volume" role="Promoted" active="true" orphaned="false" blocked="false" managed="true" failed="false" failure_ignored="false" nodes_running_on="1">
        <node name="pbx-a" id="1" cached="true"/>
      </resource>
      <resource id="repl" resource_agent="ocf:replicator:volume" role="Stopped" active="false" orphaned="false" blocked="false" managed="true" failed="false" failure_ignored="false" nodes_running_on="0"/>
      <resource id="repl" resource_agent="ocf:replicator:volume" role="Stopped" active="false" orphaned="false" blocked="false" managed="true" failed="false" failure_ignored="false" nodes_running_on="0"/>
    </clone>
  </resources>
  <node_attributes>
    <node name="pbx-a">
      <attribute name="master-repl" value="10100"/>
    </node>
  </node_attributes>
  <node_history/>
  <fence_history>
    <fence_event action="on" target="pbx-b" client="pacemaker-controld.292" origin="pbx-a" status="success" delegate="pbx-a" completed="2027-01-04 05:08:09Z"/>
    <fence_event action="on" target="pbx-a" client="pacemaker-fenced.279" origin="pbx-b" status="success" delegate="pbx-b" completed="2027-01-04 05:08:09Z"/>
    <fence_event action="on" target="pbx-c" client="pacemaker-controld.292" origin="pbx-a" status="success" delegate="pbx-a" completed="2027-01-04 05:08:09Z"/>
  </fence_history>
  <status code="0" message="OK"/>
</pacemaker-result>
