# shellcheck shell=bash disable=SC2034
# Loads the phone system's settings for the scripts in this directory, which source this file. The
# settings are the NAME=VALUE lines of pbx.env, beside pbx.toml. That file is parsed, never
# executed.

: "${REPLICATOR_CONFIG:=/etc/replicator/pbx.toml}"
export REPLICATOR_CONFIG PATH=$PATH:/usr/local/sbin:/usr/sbin:/sbin LC_ALL=C

# Other users must be able to read the generated files, and Pacemaker starts its agents with a
# stricter umask.
umask 022

fail() { echo "pbx: $*" >&2; exit 1; }

settings=${REPLICATOR_CONFIG%.toml}.env
ADDRESS='' INTERFACE='' DOMAIN='' PUBLIC_ADDRESS='' WHEN_HERE=''
DATA=/srv/pbx DATA_DEVICE=/dev/nbd0
RECORDINGS=/srv/recordings RECORDINGS_DEVICE=/dev/nbd1
KAMAILIO_CONFIG=${BASH_SOURCE[0]%/*}/kamailio.cfg

[ -r "$settings" ] || fail "cannot read $settings; create it with ADDRESS, INTERFACE and DOMAIN (see docs/guides/pbx.md)"
number=0
while IFS= read -r line || [ -n "$line" ]; do
    number=$((number + 1))
    # Strip the BOM and the CR that Windows editors add. `read` already drops the zero bytes of
    # UTF-16.
    line=${line#$'\xef\xbb\xbf'} line=${line#$'\xff\xfe'} line=${line#$'\xfe\xff'} line=${line%$'\r'}
    [[ $line =~ ^[[:space:]]*(#.*)?$ ]] && continue
    [[ $line =~ ^[[:space:]]*(export[[:space:]]+)?([A-Z_]+)[[:space:]]*=(.*)$ ]] ||
        fail "$settings, line $number: expected NAME=VALUE, found '$line'"
    name=${BASH_REMATCH[2]} value=${BASH_REMATCH[3]}
    if [[ $value =~ ^[[:space:]]*(\"([^\"]*)\"|\'([^\']*)\')[[:space:]]*(#.*)?$ ]]; then
        value=${BASH_REMATCH[2]}${BASH_REMATCH[3]}
    else
        value=${value%%[[:space:]]#*}
        value=${value#"${value%%[![:space:]]*}"} value=${value%"${value##*[![:space:]]}"}
    fi
    case $name in
        ADDRESS | INTERFACE | DOMAIN | PUBLIC_ADDRESS | WHEN_HERE | DATA | DATA_DEVICE | RECORDINGS | RECORDINGS_DEVICE | KAMAILIO_CONFIG) [ -z "$value" ] || printf -v "$name" %s "$value" ;;
        *) fail "$settings, line $number: unknown setting $name (see docs/guides/pbx.md)" ;;
    esac
done < "$settings"
[[ $ADDRESS =~ ^[0-9.]+/[0-9]+$ ]] || fail "$settings: ADDRESS is '$ADDRESS'; set it to an IPv4 address with its prefix length, such as 192.168.1.100/24"
[[ $INTERFACE =~ ^[A-Za-z0-9_.:@-]{1,15}$ ]] || fail "$settings: INTERFACE is '$INTERFACE'; set it to the interface on the phones' network, such as eth1"
[[ $DOMAIN =~ ^[A-Za-z0-9.-]+$ ]] || fail "$settings: DOMAIN is '$DOMAIN'; set it to the SIP domain, such as pbx.example"
[[ $PUBLIC_ADDRESS =~ ^[0-9.]*$ ]] || fail "$settings: PUBLIC_ADDRESS is '$PUBLIC_ADDRESS'; set it to an IPv4 address without a prefix length, such as 203.0.113.10"
for name in DATA DATA_DEVICE RECORDINGS RECORDINGS_DEVICE; do
    [[ ${!name} = /* ]] || fail "$settings: $name is '${!name}'; set it to an absolute path"
done

# as USER COMMAND...: replaces this shell with the command, run as that user
as() { exec setpriv --reuid "$1" --regid "$1" --init-groups "${@:2}"; }
