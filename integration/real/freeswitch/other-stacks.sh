# shellcheck shell=bash disable=SC2154,SC2034
# SIP programs that are not ours, on the phones' network. Each one echoes the audio of its calls, so
# a desk phone that hears itself proves both directions.

# start_baresip NUMBER [ACCOUNT-OPTION]
start_baresip() {
    local dir=$T/baresip-$1
    mkdir -p "$dir"
    printf '%s\n' "sip_listen 192.0.2.1:${1}0" "net_interface 192.0.2.1" "cons_listen 127.0.0.1:1$1" \
        audio_{source,player}\ aubridge,echo "audio_alert aubridge,bell" "module_path /usr/lib/baresip/modules" \
        module\ {g711,aubridge,srtp,cons}.so module_app\ {account,menu}.so > "$dir/config"
    echo "<sip:$1@$address>;auth_pass=test-secret;answermode=auto;regint=3600;audio_codecs=PCMU${2:+;$2}" > "$dir/accounts"
    exec_outside baresip -s -f "$dir" > "$dir.log" 2>&1 &
    at_end "kill $!"
    wait_for 10 "baresip registers" grep -asq '200 OK.*binding' "$dir.log"
}
# tell_baresip NUMBER COMMAND
tell_baresip() { outside bash -c "echo '$2' > /dev/udp/127.0.0.1/1$1"; }

# Starts Asterisk with PJSIP on port 5070, as a trunk with session timers.
start_trunk() {
    local dir=$T/trunk root
    root=$(unset debian_name; . "$here/asterisk/installed.sh" && fetch_debian && echo "$debian") || skip "no Asterisk"
    mkdir -p "$dir/outgoing"
    printf '%s\n' '[directories]' ast{etc,db,spool,run,log}dir=/mnt > "$dir/asterisk.conf"
    printf '%s\n' '[modules]' load={res_{pjproject,sorcery_{config,memory,astdb},rtp_asterisk,pjsip{,_session,_sdp_rtp,_pubsub}},chan_pjsip}.so \
        load={res_pjsip_{endpoint_identifier_ip,outbound_authenticator_digest},pbx_{config,spool},app_echo,codec_ulaw}.so > "$dir/modules.conf"
    printf '%s\n' '[default]' 'exten => phone,1,Answer' 'same => n,Echo' > "$dir/extensions.conf"
    printf '%s\n' '[udp]' type=transport bind=192.0.2.1:5070 \
        '[pbx]' type=endpoint allow=ulaw outbound_auth=pbx from_user=1019 "from_domain=$address" timers=always \
        '[pbx]' type=auth username=1019 password=test-secret \
        '[pbx]' type=identify endpoint=pbx "match=$address" > "$dir/pjsip.conf"
    exec_outside unshare --mount sh -c "mount --bind $dir $root/mnt && mount --rbind /dev $root/dev &&
        exec chroot $root asterisk -fv -C /mnt/asterisk.conf" > "$dir.log" 2>&1 &
    at_end "kill -KILL $!"
    wait_for 20 "Asterisk starts" grep -asq 'Asterisk Ready' "$dir.log"
}
dial_from_trunk() {
    printf '%s\n' "Channel: PJSIP/pbx/sip:$1@$address" "Application: Echo" > "$T/trunk/call"
    mv "$T/trunk/call" "$T/trunk/outgoing/"
}

hear_themselves() { local n; for n in "$@"; do await_phones "talking $n" "$n"; done; }
