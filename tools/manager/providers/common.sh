# shellcheck shell=bash disable=SC2034
# The arguments, the settings and the cache of the programs in this directory, which source this
# file. docs/guides/cloud.md describes their interface.
set -u -o pipefail

fail() { echo "$*" >&2; exit 1; }

action=${1:-} address=${2:-}
[[ $action =~ ^(take|owner)$ && $address =~ ^[0-9]+(\.[0-9]+){3}$ ]] || fail "usage: ${0##*/} take|owner IPV4-ADDRESS"

# Exports the NAME=VALUE lines of a file. No message shows a line, because it may hold a key.
load_settings() {
    local LC_ALL=C line number=0 value=$'([^"\'[:space:]\x80-\xff]*)' blank='[[:space:]]*'
    local pattern="^$blank(export )?([A-Za-z_][A-Za-z0-9_]*)$blank=${blank}[\"']?${value}[\"']?([[:space:]]+#.*)?$blank\$"
    while IFS= read -r line || [ -n "$line" ]; do
        number=$((number + 1)) line=${line#$'\xef\xbb\xbf'} line=${line#$'\xff\xfe'}
        [[ $line =~ ^[[:space:]]*(#.*)?$ ]] && continue
        [[ $line =~ $pattern ]] || fail "$1, line $number: expected NAME=VALUE, without spaces or typographic quotes in the value"
        export "${BASH_REMATCH[2]}=${BASH_REMATCH[3]}"
    done < "$1"
}
settings=/etc/replicator/provider.env
# The file may have a key. A read-only /etc must not stop a failover.
[ ! -f "$settings" ] || chmod o-rwx "$settings" 2> /dev/null || :
[ ! -e $settings ] || load_settings $settings || exit

# A standby's tests fill the cache with the provider's ids, so a failover needs no look-up.
cache=/run/replicator-provider/${0##*/}-$address
mkdir -p "$cache" || fail "run this as root"

# cached NAME WHAT COMMAND...: prints the command's output, which is kept for the next call
cached() {
    local file=$cache/$1 found
    [ -s "$file" ] && cat "$file" && return
    found=$("${@:3}") || exit
    [ -n "$found" ] || fail "the provider does not list $2; check the account and the region"
    echo "$found" > "$file.$$" && mv "$file.$$" "$file"
    echo "$found"
}

# api PROGRAM ARGUMENT...: runs the provider's tool. An id that no longer exists empties the cache.
api() {
    local errors
    command -v "$1" > /dev/null || fail "there is no program $1; install the provider's command-line tool"
    { errors=$("$@" 2>&1 >&3); } 3>&1 && return
    [[ ${errors,,} =~ not.?found ]] && rm -f "$cache"/*
    fail "${errors%.}"
}

# name_owner OWNER OWN: prints the answer for the provider's id of the owner, which may be empty
name_owner() {
    case $1 in
        "$2") echo here ;;
        '' | None) echo nobody ;;
        *) echo other ;;
    esac
}
