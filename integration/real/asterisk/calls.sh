# shellcheck shell=bash disable=SC2154
# Two phones, played by SIPp, that use the server $address. Source this file after machines.sh.

# phone SCENARIO PORT OPTION...: runs a scenario once
phone() {
    (cd "$T" && outside ${phone_limit_s:+timeout -s KILL $phone_limit_s} sipp -sf "$here/$1" -i 192.0.2.1 -p "$2" -mp $((4 * $2)) -m 1 -nostdin -timeout 60 -timeout_error \
        -trace_err -error_file "sipp-$2.log" -trace_msg -message_file "sipp-$2.messages" "${@:3}" > /dev/null 2>&1)
}

# Registers Bob's phone for an hour.
register_bob() {
    printf 'SEQUENTIAL\nbob;[authentication username=bob password=secret]\n' > "$T/bob.csv"
    phone pbx/register.xml 5072 -inf bob.csv -key port 5072 "$address" || die "Bob cannot register"
}

# dial NUMBER MILLISECONDS LABEL: Alice calls the number, and speaks for that time
dial() {
    head -c 8000 /dev/urandom > "$T/speech.ulaw"
    phone asterisk/call.xml 5071 -s "$1" -d "$2" -key label "$3" "$address" || die "$3: Alice's call to $1 failed"
}

bob_listens() { [ -n "$(outside ss -Hlun sport = 5072)" ]; }
# call_bob LABEL: succeeds only if Asterisk still has Bob's registration
call_bob() {
    phone pbx/callee.xml 5072 &
    local bob=$!
    wait_for 10 "Bob's phone listens" bob_listens
    dial 102 200 "$1"
    wait $bob || die "$1: Bob's phone did not get the call"
}

leave_voicemail() { dial 902 3000 "$1"; }

# log_is_written_out HOST: checks that no commit of MariaDB has to allocate a block
log_is_written_out() {
    run "$1" "cd $mariadb_data && ((\$(stat -c '%b * %B >= %s' ib_logfile0))) && filefrag -v ib_logfile0 > /tmp/extents && ! grep unwritten /tmp/extents"
}
