#!/bin/bash
# Runs the first commands of docs/guides/install.md: `replctl init --start` on one of three hosts,
# the command that it prints on the others, and a promotion. A script stands in for systemd.
# The first host reports 2 GiB of memory, so all get small buffers, with which a resync must work.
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

# enter HOST PROGRAM...: like `on`, but without a shell, and with that stand-in for systemd
enter() { (exec_on "$1" env PATH="$T/bin:$(realpath "$bin"):$PATH" "${@:2}"); }

sed 's/^MemTotal:.*/MemTotal: 2010000 kB/' /proc/meminfo > "$T/meminfo"
enter pbx-a mount --bind "$T/meminfo" /proc/meminfo || die "cannot make pbx-a small"

init=(replctl init pbx --node pbx-a=10.0.0.1 --node pbx-b=10.0.0.2 --node pbx-c=10.0.0.3 --volume data=128MiB --journal 32MiB --start)
touch "$T/pbx-a/run/broken"
enter pbx-a "${init[@]}" > "$T/pbx-a.init.log" 2>&1 && die "init on pbx-a: it does not say that it failed"
rm "$T/pbx-a/run/broken"
grep -qx "  systemctl enable --now repld@pbx" "$T/pbx-a.init.log" || die "it does not say how to go on"
enter pbx-a "${init[@]}" > "$T/repeated.log" 2>&1 || die "a second init does not finish the first"
listens() { enter pbx-b bash -c 'exec 3<> /dev/tcp/10.0.0.1/7789' 2> /dev/null; }
wait_for 30 "pbx-a listens" listens
enter pbx-b "${init[@]}" 2> "$T/second.log" && die "a second secret was made"
grep -q "pbx-a is already set up.*--secret" "$T/second.log" || die "it does not say which secret is missing"
again=$(init_for_others < "$T/pbx-a.init.log") || die "it does not print the command for the others"
for n in pbx-b pbx-c; do enter "$n" bash -c "$again" > "$T/$n.init.log" 2>&1 || die "init on $n"; done
grep -q "mount -m -t replicator" "$T/pbx-a.init.log" || die "it does not say what comes next"
changes_nothing() { enter "$@" > "$T/again.log" 2>&1 && grep -q "^nothing has changed" "$T/again.log" || die "a second run: $(< "$T/again.log")"; }
changes_nothing pbx-a "${init[@]}"
changes_nothing pbx-a "${init[@]}" --force
changes_nothing pbx-b bash -c "$again"
enter pbx-b replctl init fax "${init[@]:3}" 2> "$T/fax.log" && die "two resources have one address"
grep -q "use another port" "$T/fax.log" || die "it does not say that the address is taken: $(cat "$T/fax.log")"
enter pbx-a replctl promote || die "promote"
say "three hosts, four commands: the volume is served"

file=$T/pbx-a/etc/replicator/pbx.toml
cp "$file" "$T/before.toml"
enter pbx-a "${init[@]}" --force --undo 32MiB > "$T/forced.log" 2>&1 && die "a running node was started again"
cmp "$file" "$T/before.toml" || die "a refused init has written the config"
enter pbx-a "${init[@]:0:${#init[@]}-1}" --force --undo 32MiB >> "$T/forced.log" 2>&1 || die "init --force: $(< "$T/forced.log")"
! grep mkfs "$T/forced.log" || die "it advises to format a volume that is in use"
cp "$T/before.toml" "$file"

for n in "${names[@]}"; do
    grep -qx 'default_memory = "64MiB"' "$T/$n/etc/replicator/pbx.toml" || die "$n has not got the first host's memory"
done
# memory_stays_below MIB WHEN: the program's code does not count, because its size depends on the build
memory_stays_below() {
    local n mib
    for n in "${names[@]}"; do
        mib=$(awk '/^Rss(Anon|Shmem)/ { kib += $2 } END { print int(kib / 1024) }' "/proc/$(< "$T/$n/run/$n.pid")/status")
        say "$2, $n has $mib MiB of data"
        ((mib > 64 && mib < $1)) || die "$n should have between 64 and $1 MiB"
    done
}
memory_stays_below 110 "when idle"

head -c 128M /dev/urandom > "$T/image"
export="nbd+unix:///data?socket=$T"
enter pbx-a replctl disconnect pbx-c || die "disconnect"
nbdcopy "$T/image" "$export/pbx-a/run/replicator/pbx/nbd.sock" || die "nbdcopy"
# The image is larger than the journal, so pbx-c needs a resync.
enter pbx-a replctl connect pbx-c || die "connect"
is_healthy() { enter pbx-a replctl status --all | grep -q "^pbx is ok"; }
wait_for 30 "the cluster is healthy" is_healthy
grep -qi resync "$T/pbx-c/run/pbx-c.log" || die "pbx-c had no resync"
memory_stays_below 120 "after the resync"
kill -KILL "$(cat "$T/pbx-a/run/pbx-a.pid")"
enter pbx-c replctl promote || die "promote on another host"
changes_nothing pbx-a "${init[@]}"
grep -q "repld is stopped" "$T/again.log" || die "it does not name the stopped repld"
nbdcopy "$export/pbx-c/run/replicator/pbx/nbd.sock" - | cmp - "$T/image" || die "pbx-c has something else"
say "the first one is dead, another one has everything"
