# shellcheck shell=bash disable=SC2154,SC2016
# Searches a machine for the cluster's secret and a volume's data, with an account that has no privileges.

# check_privacy ACTIVE DIRECTORY HOST...: writes a private file to that directory of a volume on the
# active host, and then searches each host
check_privacy() {
    local n marker=private-$RANDOM$RANDOM$RANDOM secret
    secret=$(on "$1" "tail -n 1 /etc/replicator/pbx.secret")
    [ ${#secret} = 35 ] || die "$1 has no secret"
    on "$1" "umask 077 && cat > $2/private && sync $2/private" <<< "$marker" || die "cannot write to $2"
    # The control shows that the search finds an open file.
    run "$1" "cat > /run/open-control" <<< "$marker"
    [ "$(search_as_stranger "$1" "$marker" "$secret")" = /run/open-control ] || die "another account finds on $1: $(< "$T/found.log")"
    run "$1" "rm /run/open-control"
    for n in "${@:3}"; do
        [ -z "$(search_as_stranger "$n" "$marker" "$secret")" ] || die "another account finds on $n: $(< "$T/found.log")"
    done
    run "$1" "rm $2/private"
}

# search_as_stranger HOST TEXT...: prints each file, process, device and socket that gives a text away.
# The texts travel on the input, so that they are in no process's arguments.
search_as_stranger() {
    {
        printf 'texts="%s"\n' "$(printf '%s\n' "${@:2}")"
        cat << 'END'
has_text() { grep -lsaF -D skip -f <(echo "$texts") "$@"; }
has_text -r /etc /run /srv /mnt /tmp /var/lib/replicator /var/log /var/tmp /var/cache /proc/[0-9]*/{cmdline,environ}
find /dev/{loop,nbd}[0-9]* -readable 2> /dev/null
find /run/replicator* -type s -writable 2> /dev/null
for address in $(ss -Hltn | awk '{ print $4 }'); do
    timeout 2 nbdinfo --size "nbd://${address/0.0.0.0/127.0.0.1}/data" > /dev/null 2>&1 && echo "$address"
done
END
    } | on "$1" "cd / && setpriv --reuid 65534 --regid 65534 --clear-groups bash -s" | tee "$T/found.log"
}
