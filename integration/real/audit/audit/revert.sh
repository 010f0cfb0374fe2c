# shellcheck shell=bash disable=SC2154,SC2034
# After a revert, the standby can start Asterisk again.
spoils_site
run "$standby" "replctl protect --yes --undo && systemctl start asterisk && systemctl is-active asterisk"
