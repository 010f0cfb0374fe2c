#!/bin/bash
# Captures the network traffic of a cluster. With the default config no written data may be visible,
# and without TLS it must be. Also tests stock clients with certificates: libnbd's tools, QEMU's
# tools and nbd-client.
. "$(dirname "$0")/../lib.sh"
need_root
need nbdinfo nbdcopy qemu-img nbd-client ip unshare
# Use a private network namespace with the addresses of three hosts.
if [ -z "${OWN_NETWORK:-}" ]; then
    unshare --net true 2> /dev/null || skip "no network namespaces here"
    OWN_NETWORK=yes exec unshare --net --mount "$0" "$@"
fi
ip link set lo up
for i in 1 2 3; do ip address add 10.0.0.$i/32 dev lo; done
scratch

# The test image is 8 MiB of a marker text, which is easy to find in a capture.
marker="the recording of $RANDOM$RANDOM "
/usr/bin/python3 -c 'import sys; sys.stdout.write((sys.argv[1] * 400000)[: 8 << 20])' "$marker" > "$T/image"

# capture FILE: records all network traffic until capture_ends
capture() {
    /usr/bin/python3 "$here/capture.py" "$1" "$1.ready" &
    capture=$!
    at_end "kill -KILL $capture"
    wait_for 10 "the capture begins" test -e "$1.ready"
}
capture_ends() { kill -TERM $capture && wait $capture; }

NETWORK=10.0.0 cluster 64MiB db=16MiB
capture "$T/sealed"
promote pbx-a
ctl pbx-a certs client laptop --dir "$T/laptop" > "$T/laptop.txt" || die "no certificate for a client"
db="nbds://10.0.0.1/db?tls-certificates=$T/laptop"
nbdinfo --size "$db" > "$T/size" 2> "$T/error" || die "nbdinfo with TLS: $(cat "$T/error")"
[ "$(cat "$T/size")" = $((16 << 20)) ] || die "nbdinfo says $(cat "$T/size")"
nbdcopy --flush "$T/image" "$db" || die "nbdcopy with TLS"
nbdcopy "$db" "$T/back" || die "nbdcopy with TLS, back"
cmp -n $((8 << 20)) "$T/image" "$T/back" || die "what came back differs"
all_encrypted() {
    ctl pbx-a status --json | /usr/bin/python3 -c '
import json, sys
sys.exit(not all(peer["encrypted"] for peer in json.load(sys.stdin)["peers"]))'
}
wait_for 30 "all peers are connected with TLS" all_encrypted
# A flush needs only a majority, but the capture must have the copies for both peers.
for n in pbx-b pbx-c; do wait_for 30 "$n has caught up" caught_up $n pbx-a; done
capture_ends
[ "$(stat -c %s "$T/sealed")" -gt $((24 << 20)) ] || die "only $(stat -c %s "$T/sealed") bytes were captured"
! grep -qaF "${marker% }" "$T/sealed" || die "what was written is on the wire"
say "none of $(($(stat -c %s "$T/sealed") >> 20)) MiB on the wire shows what was written"

qemu=(--object "tls-creds-x509,id=tls,dir=$T/laptop,endpoint=client" --image-opts "driver=nbd,host=10.0.0.1,port=10809,export=db,tls-creds=tls")
qemu-img info "${qemu[@]}" | grep -q '16 MiB' || die "qemu-img with TLS"
qemu-img compare --object "tls-creds-x509,id=tls,dir=$T/laptop,endpoint=client" --image-opts "driver=file,filename=$T/back" \
    "driver=nbd,host=10.0.0.1,port=10809,export=db,tls-creds=tls" || die "qemu-img compare with TLS"
nbd-client -cacertfile "$T/laptop/ca-cert.pem" -certfile "$T/laptop/client-cert.pem" -keyfile "$T/laptop/client-key.pem" -l 10.0.0.1 > "$T/list" 2>&1 &&
    grep -q '^db$' "$T/list" || die "nbd-client with TLS: $(cat "$T/list")"
say "nbdinfo, nbdcopy, qemu-img and nbd-client talk TLS"

# The next checks change /etc, so this mount namespace gets an overlay on it.
private_etc() {
    mkdir "$T/layer" && mount -t tmpfs tmpfs "$T/layer" || return
    at_end "umount -l $T/layer"
    mkdir "$T/layer/upper" "$T/layer/work"
    mount -t overlay overlay -o "lowerdir=/etc,upperdir=$T/layer/upper,workdir=$T/layer/work" /etc
}
if private_etc; then
    echo "10.0.0.1 first.example second.example" >> /etc/hosts
    qemu-img info "${qemu[@]/host=10.0.0.1/host=second.example}" | grep -q '16 MiB' || die "qemu-img with another name of the host"
    say "QEMU accepts another DNS name of the host"
    if [ -e /dev/fuse ] && command -v nbdfuse > /dev/null; then
        at_end "umount -l $T/nbd"
        (cd "$T" && bash -ec "$(grep -E '^  (install|mkdir) ' laptop.txt)") > "$T/nbdfuse.log" 2>&1 &
        nbdfuse=$!
        wait_for 10 "the printed nbdfuse command mounts the volume" test -e "$T/nbd/disk"
        cmp -n $((1 << 20)) "$T/image" "$T/nbd/disk" || die "nbdfuse reads something else"
        umount "$T/nbd" && wait $nbdfuse || die "nbdfuse does not end"
        say "the printed nbdfuse commands work"
    else
        skip_check "no nbdfuse, or no /dev/fuse"
    fi
    umount -l /etc
else
    skip_check "no overlay file system: other DNS names and nbdfuse are not tested"
fi

# Refuse clients without TLS, without a certificate, or with a certificate of another authority.
nbdinfo --size "nbd://10.0.0.1/db" 2> /dev/null && die "a client in the clear"
mkdir "$T/stranger"
cp "$T/laptop/ca-cert.pem" "$T/stranger"
nbdinfo --size "nbds://10.0.0.1/db?tls-certificates=$T/stranger" 2> /dev/null && die "a client without a certificate"
openssl req -x509 -newkey ed25519 -nodes -subj /CN=laptop -days 2 -keyout "$T/stranger/client-key.pem" -out "$T/stranger/client-cert.pem" 2> /dev/null
nbdinfo --size "nbds://10.0.0.1/db?tls-certificates=$T/stranger" 2> /dev/null && die "a client with a certificate of its own"
say "nobody else is let in"

# As a control, the capture must see the marker without TLS. The hosts change one at a time, as they
# would when a running cluster turns TLS on.
printf '\n[tls]\ninsecure = true\n' >> "$config"
for n in "${names[@]}"; do ctl "$n" adjust || die "adjust of $n"; done
capture "$T/clear"
nbdcopy --flush "$T/image" "nbd://10.0.0.1/db" || die "nbdcopy in the clear"
capture_ends
grep -qaF "${marker% }" "$T/clear" || die "the capture does not see what is written in the clear"
stop_cleanly pbx-a
say "in the clear it is seen"
