# shellcheck shell=bash disable=SC2154,SC2034
# No host recovers the calls after the stop for a new directory, so the phones are hung up.
spoils_site
connect 1000
run "$standby" "systemctl stop replicator-failover@pbx"
run "$active" "mkdir /srv/more && sed -i '/^directories/a \"/srv/more\",' /etc/replicator/pbx.toml && replctl protect --yes --now"
await_phones idle 1000 1001
