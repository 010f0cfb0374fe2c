# shellcheck shell=bash disable=SC2154
# The phones of pbx.sh, which run outside its hosts. Two phones hold a call, and others register
# continuously. After a loss, their traces are compared with the phone system's data. Source this
# file after cluster-hosts.sh.

# The problems found after the last loss, one in each element.
wrong=()
wrong() { wrong+=("$1"); say "WRONG: $1"; }

# phone SCENARIO LOG OPTION...: replaces the calling shell with SIPp. $round/LOG.txt lists each sent
# and received message, with its time.
phone() {
    cd "$round" && exec_outside sipp "$vip" -sf "$here/pbx/$1.xml" -i $phones.254 -nostdin -max_retrans 20 \
        -trace_err -error_file "$2.err" -trace_shortmsg -shortmessage_file "$2.txt" "${@:3}" > "$2.log" 2>&1
}
# accounts NAME...: prints a SIPp injection file with these accounts
accounts() {
    local name
    echo SEQUENTIAL
    for name; do echo "$name;[authentication username=$name password=secret]"; done
}
# answered LOG METHOD COUNT [SINCE]: whether at least COUNT requests got a 200
answered() {
    awk -F'\t' -v m="$2" -v c="$3" -v t="${4:-0}" '$4 == "R" && $3 > t && $6 ~ m && $7 ~ / 200 / { n++ } END { exit n < c }' "$round/$1.txt" 2> /dev/null
}

sql() { enter "$active" setpriv --reuid kamailio --regid kamailio --clear-groups "$pgbin/psql" -h /run/postgresql -v ON_ERROR_STOP=1 -AtF ' ' kamailio "$@"; }

# enrol NAME COUNT: creates the accounts of the caller, the callee and COUNT more phones, and their
# files in $round
enrol() {
    # Each 20 ms of the caller's audio contains its own sequence number.
    /usr/bin/python3 -c 'for i in range(3000): print(end=f"{i:06} " * 22 + f"{i:06}")' > "$round/speech.ulaw"
    sql -q << END || die "no accounts for the phones"
insert into subscriber (username, domain, ha1)
    select name, 'pbx.example', md5(name || ':pbx.example:secret')
    from (select 'caller1' union select 'callee1' union select '$1-' || n from generate_series(1, $2) n) as names(name)
    on conflict do nothing;
END
    # Real accounts are old, so a checkpoint keeps these out of the recovery after the loss.
    enter "$active" setpriv --reuid postgres --regid postgres --clear-groups "$pgbin/psql" -q -h /run/postgresql -c checkpoint postgres || die "no checkpoint"
    accounts callee1 > "$round/callee.csv"
    # shellcheck disable=SC2046 # one word each
    accounts $(seq -f "$1-%g" "$2") > "$round/phones.csv"
}
register_callee() (phone register callee-register -p 5071 -mp 9000 -inf callee.csv -key port 5070 -m 1)

# pick_up NAME: creates this round's accounts, starts a call, and starts the registering phones
pick_up() {
    round=$T/$1
    mkdir "$round"
    enrol "$1" 4000
    register_callee || die "the callee does not register"
    phone callee callee -p 5070 -mp 6000 -rtp_echo -m 1 &
    callee=$!
    phone caller caller -p 5080 -mp 7000 -m 1 &
    caller=$!
    phone register phones -p 5090 -mp 8000 -inf phones.csv -key port 5090 -r 40 -m 4000 &
    registering=$!
    wait_for 10 "the call is up" answered caller INVITE 3
    wait_for 10 "phones register" answered phones REGISTER 50
    call=$(awk -F'	' '{ print $5; exit }' "$round/caller.txt")
    # Copy the recordings before the sync, so that everything in the copy is durable.
    enter "$active" tar -C /srv/recordings/pcaps -c . | tar -C "$round" --one-top-level=synced -x
    enter "$active" sync -f /srv/recordings
}

# compare_after KILLED: checks that the call continues on $active, and that its registrations, call
# record and recordings have survived
compare_after() {
    local i lost count record name file before heard
    enter "$active" kamcmd -s unix:/run/pbx/kamailio dlg.list | grep -q "call-id: $call" || wrong "calls: $active does not know the call"
    # If the caller fails, it sends no BYE, and the callee would wait forever.
    wait "$caller" || { wrong "calls: the call failed for the caller"; kill "$callee"; }
    wait "$callee" || wrong "calls: the call failed for the callee"
    kill -USR1 "$registering"
    wait "$registering"

    awk -F'\t' -v t="$1" -v name="${round##*/}" '$3 < t && $4 == "R" && $7 ~ / 200 / { sub("-.*", "", $5); print name "-" $5 }' "$round/phones.txt" | sort -u > "$round/answered"
    count=$(wc -l < "$round/answered")
    lost=$(comm -23 "$round/answered" <(sql -c 'select username from location' | sort -u) | wc -l)
    if [ "$lost" != 0 ]; then wrong "registrations: $lost of $count that were answered are lost"; else say "all $count registrations that were answered are there"; fi

    # The call record is written shortly after the phones see the call end.
    for ((i = 0; i < 100; i++)); do
        record=$(sql -c "select caller, callee, duration from acc_cdrs where callid = '$call'")
        [ -z "$record" ] || break
        sleep 0.05
    done
    case $record in
        "caller1 callee1 "*) say "the call was refreshed and ended as if nothing had been; there is one record of it, of ${record##* } s" ;;
        *) wrong "calls: the record of the call is '$record'" ;;
    esac

    enter "$active" tar -C /srv/recordings/pcaps -c . | tar -C "$round" --one-top-level=recorded -x
    # Everything that was recorded before the last sync must be unchanged.
    for file in "$round"/synced/*.pcap; do
        name=${file##*/} name=${name%.pcap}
        before=$(printf '%s\n' "$round/recorded/$name".until-*.pcap | tail -n 1)
        [ -e "$before" ] || before=$round/recorded/$name.pcap
        cmp -s -n "$(stat -c %s "$file")" "$file" "$before" || wrong "recordings: $name is not what it was at the last sync"
    done
    # If only the SIP server died, the audio and its recording were not interrupted.
    [ "$loss" != pbx ] || return 0
    before=$(printf '%s\n' "$round"/recorded/"${call%%@*}"*.until-*.pcap)
    if [ ! -e "$before" ]; then
        wrong "recordings: there is none from before the loss"
    elif heard=$(python heard "$before" "${before%.until-*}.pcap" 2>&1); then
        say "the recording has $heard of the call"
    else
        wrong "recordings: $heard"
    fi
}

# softphone NAME PASSWORD: registers a phone that is given only the domain, and finds the server
# through the DNS records of docs/guides/pbx.md
softphone() {
    local dir=$T/softphone
    mkdir -p "$dir"
    said dns | awk -v listen="$phones.254" '
        BEGIN { print "listen-address=" listen "\nbind-interfaces\nuser=root\nno-resolv\nno-hosts\nlog-queries\nlog-facility=-" }
        { gsub(/\. /, " "); sub(/\.$/, "") }
        $2 == "SRV" { print "srv-host=" $1 "," $6 "," $5 "," $3 "," $4 }
        $2 == "A" { print "host-record=" $1 "," $3 }' > "$dir/dnsmasq.conf"
    exec_outside dnsmasq --keep-in-foreground --conf-file="$dir/dnsmasq.conf" --pid-file > "$T/dnsmasq.log" 2>&1 &
    at_end "kill $!"
    wait_for 10 "the name server" grep -q started "$T/dnsmasq.log"
    printf '%s\n' "sip_listen $phones.254:5100" "dns_server $phones.254:53" 'module_path /usr/lib/baresip/modules' 'module g711.so' \
        'module_tmp account.so' > "$dir/config"
    echo "<sip:$1@pbx.example>;auth_pass=$2;regint=60" > "$dir/accounts"
    exec_outside baresip -f "$dir" > "$T/baresip.log" 2>&1 < /dev/null &
    at_end "kill -KILL $!"
    wait_for 10 "the softphone registers" is_registered "$1"
    grep -q 'SRV.* _sip._udp.pbx.example' "$T/dnsmasq.log" || die "the softphone did not ask for SRV"
    say "a softphone that knows only the domain has registered"
}
is_registered() { [ "$(sql -c "select count(*) from location where username = '$1'")" -gt 0 ]; }
