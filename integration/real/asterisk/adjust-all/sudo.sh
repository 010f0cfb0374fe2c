# shellcheck shell=bash disable=SC2154,SC2034
# The admin logs in with a password, once, and has sudo and a shell that prints a greeting. A program
# that the service's account can change is not copied.
spoils_site
offer_package sudo "$standby"
run "$standby" "dpkg -i sudo/*.deb && useradd -ms /bin/bash anna && chpasswd <<< anna:for-this-test &&
    echo 'anna ALL=(ALL) NOPASSWD: ALL' > /etc/sudoers.d/anna && echo 'echo Welcome' > ~anna/.bashrc"
run "$active" "echo 'User anna' > .ssh/config && install /dev/stdin answer" <<< $'#!/bin/sh\necho >> /root/asked; echo for-this-test'
run "$active" "install -o asterisk /bin/true /opt/notify && chmod 600 $file && printf '[notify]\ncommand = \"/opt/notify\"\n' >> $file"
run "$active" "SSH_ASKPASS=/root/answer SSH_ASKPASS_REQUIRE=force script -qec 'replctl adjust --all' said && grep 'not copied' said && wc -l < asked | grep -x 1"
have_the_config "$standby"
run "$standby" "[ ! -e /opt/notify ] && ! runuser -u anna cat $file"
