#!/bin/bash
# Imitates nbd-client 3.27.1 on top of the installed 3.24. That version needs nbd0 instead of
# /dev/nbd0, and reports a device that is merely open as connected.
real=/usr/sbin/nbd-client
device=${!#}
name=${device#/dev/}
refuse() {
    echo "Error: Invalid nbd device target" >&2
    exit 1
}
case $1 in
    -c)
        # Version 3.27.1 checks by netlink, which reports any reference to the device.
        if [ -e "/sys/block/$name/pid" ] || find /proc/[0-9]*/fd -lname "/dev/$name" 2> /dev/null | grep -q .; then
            echo connected
            exit 0
        fi
        echo disconnected
        exit 1
        ;;
    -d) [ "$device" = "$name" ] || refuse ;;
    *) # The real client refuses only after the handshake.
        [ "$device" = "$name" ] || refuse
        ;;
esac
exec $real "${@:1:$#-1}" "/dev/$name"
