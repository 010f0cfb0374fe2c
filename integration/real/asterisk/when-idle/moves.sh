# shellcheck shell=bash disable=SC2154,SC2034
# Ten moves and two reboots among random calls end no call that was counted.
stops_between_calls move{,,,,,,,,,} reboot reboot
