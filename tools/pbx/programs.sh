# shellcheck shell=bash disable=SC2034,SC2154
# Kamailio and rtpengine, for `serve` and `standby` to source after settings.sh. Most of their start needs neither disk nor database: reading the
# config, and loading modules and some 170 libraries. So they are started early, and wait where they open a FIFO that nobody writes to yet.

run=/run/pbx address=${ADDRESS%/*}
# The directory of PostgreSQL's socket. Only Kamailio uses it until `serve` opens the database.
database=/run/pbx-postgresql
declare -A pid=()

# make_fifo PROGRAM: makes the one that it waits at
make_fifo() { rm -f "$run/$1.go" && mkfifo -m 600 "$run/$1.go" && chown "$1" "$run/$1.go"; }
# let_go PROGRAM: it opens the FIFO when the program has come to it, and that goes on when it is closed again
let_go() { (: > "$run/$1.go") & }

# The last line of what Kamailio reads includes its FIFO.
start_kamailio() {
    local protocol own
    read -r _ _ _ own _ < <(ip -4 -o address show dev "$INTERFACE" primary)
    own=${own%/*}
    make_fifo kamailio || return
    {
        echo '#!KAMAILIO'
        for protocol in udp tcp; do
            echo "listen=$protocol:$address:5060${PUBLIC_ADDRESS:+ advertise $PUBLIC_ADDRESS:5060}"
            # For phones that know the host's name: one process is enough, and what it says of itself is always the virtual address.
            [ -z "$own" ] || [ "$own" = "$address" ] || printf 'socket_workers=1\nlisten=%s:%s:5060 advertise %s:5060\n' $protocol "$own" "${PUBLIC_ADDRESS:-$address}"
        done
        printf 'include_file "%s"\n' "$KAMAILIO_CONFIG" "$run/kamailio.go"
    } > "$run/kamailio.cfg" || return
    (PGHOST=$database as kamailio kamailio -DD -E -m 64 -M 8 -Y "$run" -f "$run/kamailio.cfg" -A "DOMAIN=\"$DOMAIN\"" -A "ADDRESS=\"$address\"" -A "CONTROL=\"unix:$run/kamailio\"") &
    pid[kamailio]=$!
}

# rtpengine reads OpenSSL's config after its own, and before it asks Redis for its calls.
start_rtpengine() {
    make_fifo rtpengine || return
    # It wants to see these; the volume is mounted over them.
    install -d -o rtpengine -g rtpengine "$RECORDINGS"/{pcaps,tmp,metadata} || return
    (as rtpengine env OPENSSL_CONF="$run/rtpengine.go" rtpengine --foreground --log-stderr --log-level=4 --table=-1 \
        --interface="$address${PUBLIC_ADDRESS:+!$PUBLIC_ADDRESS}" --port-min=30000 --port-max=39999 --listen-ng=127.0.0.1:2223 \
        --redis=127.0.0.1:6379/0 --recording-dir="$RECORDINGS" --recording-method=pcap) &
    pid[rtpengine]=$!
}

# Whoever starts them holds this, and so do they.
mkdir -p "$run" && exec {lock}> "$run/lock" || fail "cannot open $run/lock; run this as root"

start_waiting() {
    mkdir -p "$DATA" "$RECORDINGS" && chown kamailio "$run" || return
    # What serves on the address starts before that is here.
    local nonlocal=/proc/sys/net/ipv4/ip_nonlocal_bind
    # In a container the setting may be read-only and correct.
    [ "$(< $nonlocal)" = 1 ] || echo 1 > $nonlocal || return
    start_kamailio && start_rtpengine
}

# runs PID...: whether all of them do
runs() {
    local one
    for one; do kill -0 "$one" 2> /dev/null || return; done
}
# end_all: what of $pid still runs
end_all() {
    local one
    # All that Kamailio has answered is committed. Told to end it would write it again, and wait for a database that is gone for up to a minute.
    if [ -n "${pid[kamailio]:-}" ]; then
        kill -STOP "${pid[kamailio]}"
        pkill -KILL -P "${pid[kamailio]}"
        kill -KILL "${pid[kamailio]}"
    fi
    for one in "${pid[@]}"; do kill "$one"; done
    # Children are there until they are waited for; the others, for which that ends at once, until they are gone.
    for one in "${pid[@]}"; do
        wait "$one"
        while runs "$one"; do read -rt 0.002 -u "$never"; done
    done
} 2> /dev/null
# What `read` waits for in vain: a pause without a process.
exec {never}<> <(:)
