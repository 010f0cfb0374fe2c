<?xml version="1.0" encoding="UTF-8"?>
<!-- The calling phone. Sends audio, refreshes the call every second, and then hangs up. Real phones
     with session timers send such a refresh every half hour. -->
<scenario name="caller">
  <send retrans="500">
<![CDATA[
INVITE sip:callee1@pbx.example SIP/2.0
Via: SIP/2.0/[transport] [local_ip]:[local_port];branch=[branch]
From: <sip:caller1@pbx.example>;tag=caller[call_number]
To: <sip:callee1@pbx.example>
Call-ID: [call_id]
CSeq: 1 INVITE
Contact: <sip:caller1@[local_ip]:[local_port]>
Max-Forwards: 70
Content-Type: application/sdp
Content-Length: [len]

v=0
o=caller 1 1 IN IP[local_ip_type] [local_ip]
s=-
c=IN IP[media_ip_type] [media_ip]
t=0 0
m=audio [rtpstream_audio_port] RTP/AVP 0
a=rtpmap:0 PCMU/8000
]]>
  </send>
  <recv response="407" auth="true"/>
  <send>
<![CDATA[
ACK sip:callee1@pbx.example SIP/2.0
Via: SIP/2.0/[transport] [local_ip]:[local_port];branch=[branch-2]
From: <sip:caller1@pbx.example>;tag=caller[call_number]
[last_To:]
Call-ID: [call_id]
CSeq: 1 ACK
Max-Forwards: 70
Content-Length: 0

]]>
  </send>
  <send retrans="500">
<![CDATA[
INVITE sip:callee1@pbx.example SIP/2.0
Via: SIP/2.0/[transport] [local_ip]:[local_port];branch=[branch]
From: <sip:caller1@pbx.example>;tag=caller[call_number]
To: <sip:callee1@pbx.example>
Call-ID: [call_id]
CSeq: 2 INVITE
[authentication username=caller1 password=secret]
Contact: <sip:caller1@[local_ip]:[local_port]>
Max-Forwards: 70
Content-Type: application/sdp
Content-Length: [len]

v=0
o=caller 1 1 IN IP[local_ip_type] [local_ip]
s=-
c=IN IP[media_ip_type] [media_ip]
t=0 0
m=audio [rtpstream_audio_port] RTP/AVP 0
a=rtpmap:0 PCMU/8000
]]>
  </send>
  <recv response="100" optional="true"/>
  <recv response="180" optional="true"/>
  <recv response="200" rrs="true"/>
  <send>
<![CDATA[
ACK [next_url] SIP/2.0
Via: SIP/2.0/[transport] [local_ip]:[local_port];branch=[branch]
[routes]
From: <sip:caller1@pbx.example>;tag=caller[call_number]
[last_To:]
Call-ID: [call_id]
CSeq: 2 ACK
Max-Forwards: 70
Content-Length: 0

]]>
  </send>
  <nop>
    <action>
      <exec rtp_stream="speech.ulaw,1,0"/>
      <assign assign_to="n" value="0"/>
    </action>
  </nop>

  <label id="1"/>
  <pause milliseconds="1000"/>
  <send retrans="500">
<![CDATA[
INVITE [next_url] SIP/2.0
Via: SIP/2.0/[transport] [local_ip]:[local_port];branch=[branch]
[routes]
From: <sip:caller1@pbx.example>;tag=caller[call_number]
[last_To:]
Call-ID: [call_id]
CSeq: [cseq] INVITE
Contact: <sip:caller1@[local_ip]:[local_port]>
Max-Forwards: 70
Content-Type: application/sdp
Content-Length: [len]

v=0
o=caller 1 1 IN IP[local_ip_type] [local_ip]
s=-
c=IN IP[media_ip_type] [media_ip]
t=0 0
m=audio [rtpstream_audio_port] RTP/AVP 0
a=rtpmap:0 PCMU/8000
]]>
  </send>
  <recv response="100" optional="true"/>
  <recv response="200"/>
  <send>
<![CDATA[
ACK [next_url] SIP/2.0
Via: SIP/2.0/[transport] [local_ip]:[local_port];branch=[branch]
[routes]
From: <sip:caller1@pbx.example>;tag=caller[call_number]
[last_To:]
Call-ID: [call_id]
CSeq: [cseq] ACK
Max-Forwards: 70
Content-Length: 0

]]>
  </send>
  <nop>
    <action>
      <add assign_to="n" value="1"/>
      <test assign_to="more" variable="n" compare="less_than" value="6"/>
    </action>
  </nop>
  <nop next="1" test="more"/>
  <!-- Without this pause, the BYE could overtake the last ACK over UDP. -->
  <pause milliseconds="500"/>

  <send retrans="500">
<![CDATA[
BYE [next_url] SIP/2.0
Via: SIP/2.0/[transport] [local_ip]:[local_port];branch=[branch]
[routes]
From: <sip:caller1@pbx.example>;tag=caller[call_number]
[last_To:]
Call-ID: [call_id]
CSeq: [cseq] BYE
Max-Forwards: 70
Content-Length: 0

]]>
  </send>
  <recv response="200"/>
</scenario>
