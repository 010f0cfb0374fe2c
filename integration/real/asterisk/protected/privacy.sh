# shellcheck shell=bash disable=SC2154
# An account without privileges finds neither the secret nor the volume's data.
. "$here/stranger.sh"
check_privacy "$active" /var/spool/asterisk "$standby" pbx-w
