<?xml version="1.0" encoding="UTF-8"?>
<!-- Registers one phone for each line of the input file. A line has this form:
     NAME;[authentication username=NAME password=secret] -->
<scenario name="register">
  <send retrans="500">
<![CDATA[
REGISTER sip:pbx.example SIP/2.0
Via: SIP/2.0/[transport] [local_ip]:[local_port];branch=[branch]
From: <sip:[field0]@pbx.example>;tag=[call_number]
To: <sip:[field0]@pbx.example>
Call-ID: [call_id]
CSeq: [cseq] REGISTER
Contact: <sip:[field0]@[local_ip]:[port]>
Expires: 3600
Max-Forwards: 70
Content-Length: 0

]]>
  </send>
  <recv response="401" auth="true"/>
  <label id="1"/>
  <send retrans="500">
<![CDATA[
REGISTER sip:pbx.example SIP/2.0
Via: SIP/2.0/[transport] [local_ip]:[local_port];branch=[branch]
From: <sip:[field0]@pbx.example>;tag=[call_number]
To: <sip:[field0]@pbx.example>
Call-ID: [call_id]
CSeq: [cseq] REGISTER
[field1]
Contact: <sip:[field0]@[local_ip]:[port]>
Expires: 3600
Max-Forwards: 70
Content-Length: 0

]]>
  </send>
  <!-- A PBX that has restarted since the challenge sends a new challenge. -->
  <recv response="401" auth="true" optional="true" next="1"/>
  <recv response="200"/>
</scenario>
