#!/bin/bash
# Runs the first commands of docs/guides/install.md: `replctl init --start` on one of three hosts,
# the command that it prints on the others, and a promotion. A script stands in for systemd.
. "$(dirname "$0")/../lib.sh"
. "$here/namespaces.sh"
need_root
need nbdcopy
scratch
make_switch
for n in "${names[@]}"; do start_bare_host "$n"; done

mkdir -p "$T/bin"
cat > "$T/bin/systemctl" << 'END'
#!/bin/bash
[ "$*" = "enable --now repld@pbx" ] || exit 1
[ ! -e /run/broken ] || exit 1
setsid repld > "/run/$(hostname).log" 2>&1 < /dev/null &
echo $! > "/run/$(hostname).pid"
# The real unit has Type=notify, so systemctl returns only when repld is ready.
until replctl status --json > /dev/null 2>&1; do kill -0 $! && [ $SECONDS -lt 150 ] && sleep 0.05 || exit 1; done
END
chmod 755 "$T/bin/systemctl"

# on HOST COMMAND...
on() { (exec_on "$1" env PATH="$T/bin:$(realpath "$bin"):$PATH" "${@:2}"); }

init=(replctl init pbx --node pbx-a=10.0.0.1 --node pbx-b=10.0.0.2 --node pbx-c=10.0.0.3 --volume data=64MiB --start)
touch "$T/pbx-a/run/broken"
on pbx-a "${init[@]}" > "$T/pbx-a.init.log" 2>&1 && die "init on pbx-a: it does not say that it failed"
rm "$T/pbx-a/run/broken"
left=$(grep "^  systemctl enable" "$T/pbx-a.init.log") || die "it does not say how to go on"
on pbx-a bash -c "$left" || die "$left"
listens() { on pbx-b bash -c 'exec 3<> /dev/tcp/10.0.0.1/7789' 2> /dev/null; }
wait_for 30 "pbx-a listens" listens
on pbx-b "${init[@]}" 2> "$T/second.log" && die "a second secret was made"
grep -q "pbx-a is already set up.*--secret" "$T/second.log" || die "it does not say which secret is missing"
again=$(grep -- --secret "$T/pbx-a.init.log") || die "it does not print the command for the others"
for n in pbx-b pbx-c; do on "$n" bash -c "$again" > "$T/$n.init.log" 2>&1 || die "init on $n"; done
grep -q "replctl promote" "$T/pbx-a.init.log" || die "it does not say what comes next"
on pbx-b "${init[@]}" 2> "$T/again.log" && die "it was done twice"
grep -q "already exists" "$T/again.log" || die "what is there is not named"
on pbx-b replctl init fax "${init[@]:3}" 2> "$T/fax.log" && die "two resources have one address"
grep -q "use another port" "$T/fax.log" || die "it does not say that the address is taken: $(cat "$T/fax.log")"
on pbx-a replctl promote || die "promote"
say "three hosts, four commands: the volume is served"

head -c 64M /dev/urandom > "$T/image"
export="nbd+unix:///data?socket=$T"
nbdcopy "$T/image" "$export/pbx-a/run/replicator/pbx/nbd.sock" || die "nbdcopy"
# The image is as large as the journal, so pbx-c may still be in a resync.
is_healthy() { on pbx-a replctl status --all | grep -q "^pbx is ok"; }
wait_for 30 "the cluster is healthy" is_healthy
kill -KILL "$(cat "$T/pbx-a/run/pbx-a.pid")"
on pbx-c replctl promote || die "promote on another host"
nbdcopy "$export/pbx-c/run/replicator/pbx/nbd.sock" - | cmp - "$T/image" || die "pbx-c has something else"
say "the first one is dead, another one has everything"
