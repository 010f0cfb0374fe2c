#!/bin/bash
# Compares hosts before the installation of the Debian packages and after "Remove the installation" of
# docs/guides/install.md. They may differ only in the names that the column "remains" of the table
# "Changes to the host" has, in docs/reference/packages.md. host-inventory lists what is compared.
#
#   removal.sh [--list | USE...]   all uses, or only the named ones; the folder removal describes them
. "$(dirname "$0")/../lib.sh"
. "$here/cluster-page.sh"
. "$here/asterisk/guide.sh"

mapfile -t remains < <(sed -n '/^## Changes to the host$/,/^## /p' "$here/../../docs/reference/packages.md" |
    awk -F '|' '{ print $5 }' | grep -o "\`[^\`]*\`" | tr -d "\`")
may_remain() {
    local pattern
    # shellcheck disable=SC2053
    for pattern in "${remains[@]}"; do [[ $1 != $pattern ]] || return 0; done
    return 1
}

# inventory HOST FILE
inventory() { on "$1" ./host-inventory 2> "$T/inventory.log" | LC_ALL=C sort -u > "$2" && [ "${PIPESTATUS[0]}" = 0 ]; }
is_steady() { inventory "$1" "$T/$1.before" && inventory "$1" "$T/$1.now" && cmp -s "$T/$1".{before,now}; }
# take_stock HOST...: records hosts that do not have the product yet
take_stock() {
    local n
    for n in "$@"; do
        offer_package nftables "$n"
        offer_package bpftool "$n"
        run "$n" "dpkg -i {nftables,bpftool}/*.deb > /dev/null"
        put "$n" /root "$here/guides/host-inventory"
    done
    for n in "$@"; do wait_for 20 "$n is steady" is_steady "$n"; done
    say "recorded $(wc -l < "$T/$1.before") facts of $1"
}

# compare HOST...: writes the differences that the table does not allow to $T/differences
compare() {
    local n sign kind name detail
    for n in "$@"; do
        inventory "$n" "$T/$n.now" || return
        while read -r sign kind name detail; do
            may_remain "$name" || echo "$n $sign $kind $name $detail"
        done < <(diff "$T/$n".{before,now} | sed -n 's/^</lost/p; s/^>/new/p')
    done > "$T/differences"
}
after_failure() { [ ! -s "$T/differences" ] || { echo "--- all differences"; cat "$T/differences"; } >&2; }

# has_changed HOST KIND...: checks that the comparison would fail for each kind while the product is in
# use. The product leaves the firewall alone, so a table of the test stands for such a change.
has_changed() {
    local kind family=inet
    # User-mode Linux has no other family.
    ! has_own_kernel "$1" || family=bridge
    run "$1" "nft add table $family planted"
    wait_for 10 "$1 gives its inventory" compare "$1"
    run "$1" "nft delete table $family planted"
    for kind in nft "${@:2}"; do grep -q "^$1 new $kind " "$T/differences" || die "the comparison sees no new $kind on $1"; done
    rm "$T/differences"
    say "in use, $1 differs in: ${*:2}"
}

install_block() { page=$here/../../docs/guides/install.md block "$@"; }
# removal_step HOST BLOCK: runs that block of the guide, and answers apt's question
removal_step() {
    local lines
    lines=$(install_block sh "$2") || exit
    run "$1" "set -e; $lines" <<< y
}

is_unchanged() { compare "$@" && [ ! -s "$T/differences" ]; }
# only_listed_remains HOST...
only_listed_remains() {
    local n
    wait_for 8 "the hosts are as before" is_unchanged "$@"
    for n in "$@"; do
        say "$n keeps only: $(diff "$T/$n".{before,now} | awk '/^[<>]/ { print $3 }' | sed -E 's,(\.before-protect/|^/etc/replicator/).*,\1,' | sort -u | xargs)"
    done
}

install_package() {
    put "$1" /root "$packages"/replicator_*.deb
    page=$here/../../docs/guides/asterisk.md follow "$1" package
}

uses=(nbd-client pacemaker protect)
check_names "${uses[*]}" "$@"
[ $# != 0 ] || set -- "${uses[@]}"
[ ${#remains[@]} != 0 ] || die "the manual's table has no column for what remains"
need_root
need dh
exec < /dev/null
scratch
# Debug symbols would take most of the time of the build.
mkdir "$T/programs"
for program in repld replctl repl-fence repl-witness pages; do strip -o "$T/programs/$program" "$bin/$program" || die "strip"; done
bin=$T/programs DEB_BUILD_OPTIONS=nostrip build_packages
packages=$T/packages
failed=0
for use in "$@"; do
    say "$use"
    # shellcheck source=/dev/null
    (. "$here/guides/removal/$use.sh")
    case $? in
        0) ;;
        77) [ $# != 1 ] || exit 77; skip_check "$use" ;;
        *) failed=1 ;;
    esac
done
exit $failed
