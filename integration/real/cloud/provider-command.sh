#!/bin/bash
# Tests `provider` under [failover] with a command, as the included phone system has it. The
# provider is a file.
. "$(dirname "$0")/../lib.sh"
need flock
scratch

printf '#!/bin/sh\nexec sleep infinity\n' | install /dev/stdin "$T/serve"
install /dev/stdin "$T/provider" << 'END'
#!/bin/sh
cd "${0%/*}" || exit
case $1 in
    take) [ ! -e hang ] || flock hang sh -c 'sleep 20; touch survived'; echo "$2" > owner ;;
    owner) if [ "$(cat owner)" = "$2" ]; then echo here; else echo other; fi ;;
esac
END
touch "$T/owner"
MORE_CONFIG=$(printf '[failover]\ncommand = "%s/serve"\nearly = true\nprovider = "%s/provider NODE"' "$T" "$T") cluster 16MiB data=16MiB
promote pbx-a
for n in "${names[@]}"; do
    sed "s/ NODE\"/ $n\"/" "$config" > "$T/$n.toml"
    "$bin/replctl" --config "$T/$n.toml" --node "$n" auto-failover > "$T/failover-$n.log" 2>&1 < /dev/null &
    node_pid[failover-$n]=$!
done

verdict_is() { ctl pbx-c status --all > "$T/status.log" 2>&1; grep -q "^pbx is $1" "$T/status.log"; }
# Whether the Primary, which must not be this node, has the address.
has_left() { owner=$(< "$T/owner") && [ "${owner:-$1}" != "$1" ] && ctl "$owner" status --json | grep -q '"primary": *"'"$owner"; }
is_taking() { ! flock -n "$T/hang" true; }

wait_for 20 "the Primary takes the address" has_left nobody
wait_for 20 "the cluster is ok" verdict_is ok
ctl pbx-c move pbx-b && grep -qx pbx-b "$T/owner" || die "the address has not moved with the service"

say "a lost address is reported, and its take ends with the lease"
touch "$T/hang"
: > "$T/owner"
wait_for 20 "the address is taken again" is_taking
wait_for 10 "the verdict is down" verdict_is down
mv "$T/hang" "$T/hung"
kill -STOP "${node_pid[pbx-b]}"
wait_for 20 "the take ends" flock -n "$T/hung" true
[ ! -e "$T/survived" ] || die "the take has outlived the lease"
wait_for 20 "the next Primary takes the address" has_left pbx-b
say "provider-command done"
