<include>
  <!-- "MEDIA-USER" calls a registered phone, and "MEDIA-port-PORT" calls a port of the phones' host. -->
  <extension name="bypass" continue="true">
    <condition field="destination_number" expression="^bypass-">
      <action application="set" data="bypass_media=true"/>
    </condition>
  </extension>
  <extension name="released" continue="true">
    <condition field="destination_number" expression="^released-">
      <action application="set" data="bypass_media_after_bridge=true"/>
    </condition>
  </extension>
  <extension name="secure" continue="true">
    <condition field="destination_number" expression="^secure-">
      <action application="export" data="nolocal:rtp_secure_media=mandatory:AES_CM_128_HMAC_SHA1_80:AES_CM_128_HMAC_SHA1_32"/>
    </condition>
  </extension>
  <extension name="user">
    <condition field="destination_number" expression="^[a-z]+-(\d+)$">
      <action application="bridge" data="user/$1@$${domain}"/>
    </condition>
  </extension>
  <extension name="port">
    <condition field="destination_number" expression="^[a-z]+-port-(\d+)$">
      <action application="export" data="hold_music=silence_stream://-1"/>
      <action application="bridge" data="sofia/internal/sip:phone@192.0.2.1:$1"/>
    </condition>
  </extension>
</include>
