#!/bin/bash
# Follows docs/guides/pacemaker.md on Debian hosts with systemd, and then runs the situations in the
# folder managed. A unit that writes numbered lines stands for the PBX.
#
#   integration/real/pacemaker/managed.sh [--list | SITUATION...]
#
#   DEBIAN=12|13|sid       chooses Pacemaker 2.1, 3.0 or the newest
#   CLUSTER_SHELL=crm|pcs  loads the configuration
#   LAYOUT=three           three data hosts; the default
#   LAYOUT=witness         pbx-c is a witness, and a node of Pacemaker
#   LAYOUT=qdevice         two hosts, and a machine with repl-witness and a QDevice
#   LAYOUT=kernel          three hosts, of which the active one has nbd.ko
#   DATABASE=1             adds PostgreSQL on a second volume
#   RELEASED=COMMIT        begins with that version and its guide, for the situation "update"
. "$(dirname "$0")/../lib.sh"
. "$here/situations.sh"
. "$here/pacemaker/managed-site.sh"
need_root
run_situations "$@"
