# shellcheck shell=bash disable=SC2034,SC2154
# Starts and stops Kamailio and rtpengine. `serve` and `standby` source this file after settings.sh.
#
# Most of their startup needs neither the disk nor the database: they read their config, and load
# modules and about 170 libraries. So they start early, and block on opening a FIFO until `serve`
# releases them.

run=/run/pbx address=${ADDRESS%/*}
# The directory of PostgreSQL's socket. Only Kamailio uses it until `serve` opens the database.
database=/run/pbx-postgresql
declare -A pid=()

# make_fifo PROGRAM: creates the FIFO on which the program blocks
make_fifo() { rm -f "$run/$1.go" && mkfifo -m 600 "$run/$1.go" && chown "$1" "$run/$1.go"; }
# let_go PROGRAM: releases the program. A background job opens the FIFO once the program has reached
# it, and the program continues when the job closes it.
let_go() { (: > "$run/$1.go") & }

# Root writes to $run, so Kamailio gets only a directory in it. Earlier versions gave it all of $run.
prepare_run_dir() {
    [ -O "$run" ] && [ -L "$run/kamailio" ] && return
    chown root "$run" && chmod 755 "$run" && chmod 600 "/proc/self/fd/$lock" &&
        find "$run" -mindepth 1 -maxdepth 1 ! -user root ! -type p -exec rm -rf {} + &&
        install -d -o kamailio "$run/sip" && ln -sfT sip/control "$run/kamailio"
}
# ask_kamailio COMMAND...
ask_kamailio() { (as kamailio kamcmd -s "unix:$run/kamailio" "$@"); }

# The last line of Kamailio's generated config includes its FIFO.
start_kamailio() {
    local protocol own
    read -r _ _ _ own _ < <(ip -4 -o address show dev "$INTERFACE" primary)
    own=${own%/*}
    prepare_run_dir && make_fifo kamailio || return
    {
        echo '#!KAMAILIO'
        for protocol in udp tcp; do
            echo "listen=$protocol:$address:5060${PUBLIC_ADDRESS:+ advertise $PUBLIC_ADDRESS:5060}"
            # Also listen on the host's own address, for phones that use the host's name. One worker
            # is enough, and it always advertises the virtual address.
            [ -z "$own" ] || [ "$own" = "$address" ] || printf 'socket_workers=1\nlisten=%s:%s:5060 advertise %s:5060\n' $protocol "$own" "${PUBLIC_ADDRESS:-$address}"
        done
        printf 'include_file "%s"\n' "$KAMAILIO_CONFIG" "$run/kamailio.go"
    } > "$run/kamailio.cfg" || return
    (PGHOST=$database as kamailio kamailio -DD -E -m 64 -M 8 -Y "$run/sip" -f "$run/kamailio.cfg" -A "DOMAIN=\"$DOMAIN\"" -A "ADDRESS=\"$address\"" -A "CONTROL=\"unix:$run/sip/control\"") &
    pid[kamailio]=$!
}

# rtpengine's FIFO poses as OpenSSL's config, which it reads after its own config and before it
# loads its calls from Redis.
start_rtpengine() {
    make_fifo rtpengine || return
    # rtpengine needs these directories at startup. The volume is mounted over them later.
    # Its account may have made them links, which chown must not follow.
    mkdir -p "$RECORDINGS"/{pcaps,tmp,metadata} && chown -h rtpengine: "$RECORDINGS"/{pcaps,tmp,metadata} || return
    # The password of Redis is new for each rtpengine, and in no process's arguments.
    local password
    read -r password < /proc/sys/kernel/random/uuid && (umask 077 && echo "$password" > "$run/redis-password") || return
    (RTPENGINE_REDIS_AUTH_PW=$password as rtpengine env OPENSSL_CONF="$run/rtpengine.go" rtpengine --foreground --log-stderr --log-level=4 --table=-1 \
        --interface="$address${PUBLIC_ADDRESS:+!$PUBLIC_ADDRESS}" --port-min=30000 --port-max=39999 --listen-ng=127.0.0.1:2223 \
        --redis=127.0.0.1:6379/0 --recording-dir="$RECORDINGS" --recording-method=pcap) &
    pid[rtpengine]=$!
}

# The script that starts the programs holds this lock, and the programs inherit it. Any account
# that can read the file could hold it too.
mkdir -p "$run" && [ ! -L "$run/lock" ] && umask 077 && exec {lock}>> "$run/lock" && umask 022 || fail "cannot open $run/lock; run this as root"

start_waiting() {
    mkdir -p "$DATA" "$RECORDINGS" || return
    # The programs bind to the virtual address before this host has it.
    local nonlocal=/proc/sys/net/ipv4/ip_nonlocal_bind
    # In a container the setting may be read-only and correct.
    [ "$(< $nonlocal)" = 1 ] || echo 1 > $nonlocal || return
    start_kamailio && start_rtpengine
}

# runs PID...: whether all these processes are running
runs() {
    local one
    for one; do kill -0 "$one" 2> /dev/null || return; done
}
# end_all: stops all processes in $pid, and waits for them
end_all() {
    local one
    # Kill Kamailio: everything that it has answered is committed. On SIGTERM it would write its
    # state again, and wait up to a minute for a database that is gone.
    if [ -n "${pid[kamailio]:-}" ]; then
        kill -STOP "${pid[kamailio]}"
        pkill -KILL -P "${pid[kamailio]}"
        kill -KILL "${pid[kamailio]}"
    fi
    for one in "${pid[@]}"; do kill "$one"; done
    # `wait` reaps our own children. It returns at once for other processes, so poll until they are
    # gone.
    for one in "${pid[@]}"; do
        wait "$one"
        while runs "$one"; do read -rt 0.002 -u "$never"; done
    done
} 2> /dev/null
# A descriptor that never has data, so that `read -t` can sleep without starting a process.
exec {never}<> <(:)
