# shellcheck shell=bash disable=SC2154,SC2034
# The situation "database", with the stock nbd-client on pbx-a.
spoils_site
client=nbd-client
# shellcheck source=/dev/null
. "$situations/database.sh"
