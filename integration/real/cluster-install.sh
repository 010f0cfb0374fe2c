# shellcheck shell=bash disable=SC2154
# Installs the programs, agents and configs for the hosts of cluster.sh and pbx.sh. Source this file
# after cluster-hosts.sh and cluster-page.sh.

# Copies this tree's programs to $T, which the hosts overlay on the machine's directories.
lay_out() {
    local tools=$here/../../tools
    mkdir -p "$T"/usr/{sbin,local/bin,lib/ocf/resource.d/replicator,lib/replicator} "$T/etc/replicator"
    cp "$tools"/pacemaker/ocf/* "$T/usr/lib/ocf/resource.d/replicator/"
    cp -r "$tools/manager/pbx" "$T/usr/lib/replicator/"
    mkdir -p "$T/usr/lib/systemd/system"
    cp "$tools"/packaging/systemd/* "$T/usr/lib/systemd/system/"
    cp "$bin"/repl{ctl,-fence} "$tools/fence/reset-when-fenced" "$T/usr/sbin/"
    ln -s repl-fence "$T/usr/sbin/fence_repl"
    ln -s "$pgbin/pg_ctl" "$T/usr/local/bin/"
    cp "$T/pbx.toml" "$T/etc/replicator/"
    # A stand-in for systemctl. Each host starts its repld at boot, so this only waits until repld
    # answers. With --no-block it returns at once, as systemd does. No other unit exists.
    cat > "$T/usr/sbin/systemctl" << 'END'
#!/bin/sh
[ "$1" != --no-block ] || exit 0
case $* in
    disable*) exit 0 ;;
    is-active* | is-enabled*) exit 1 ;;
    "enable --now replicator-standby@pbx") exit 0 ;;
    "enable --now replicator-failover@pbx") echo auto-failover > /run/host/join && exit 0 ;;
esac
until timeout 1 replctl status > /dev/null 2>&1; do sleep 0.1; done
END
    # An alert agent that logs Pacemaker's events with their times.
    cat > "$T/usr/sbin/cluster-alert" << 'END'
#!/bin/sh
case $CRM_alert_kind in
    node) what=$CRM_alert_desc ;;
    # "Operation off of HOST by ..."
    fencing) what=${CRM_alert_desc#Operation } && what=${what%% *} ;;
    resource) what=${CRM_alert_rsc%%:*}:$CRM_alert_task ;;
    *) exit 0 ;;
esac
printf '%s.%06d %s %s %s rc=%s took=%s\n' "$CRM_alert_timestamp_epoch" "$CRM_alert_timestamp_usec" "$CRM_alert_kind" "$what" "$CRM_alert_node" "$CRM_alert_rc" \
    "${CRM_alert_exec_time:-}" >> /run/host/alerts
END
    chmod 755 "$T"/usr/sbin/*
}

# Writes a Corosync config with the settings of docs/guides/pacemaker.md.
configure_corosync() {
    {
        echo "127.0.0.1 localhost"
        for i in 1 2 3; do echo "$net.$i ${names[i - 1]}"; done
    } > "$T/hosts"
    {
        cat "$here/cluster-corosync.conf"
        # Corosync must stay in its host's control group, and log to a file that the test reads.
        printf 'system {\n  sched_rr: yes\n  move_to_root_cgroup: no\n}\n'
        printf 'logging {\n  to_stderr: no\n  to_syslog: no\n  to_logfile: yes\n  logfile: /var/log/corosync/corosync.log\n  timestamp: hires\n}\n'
    } > "$T/corosync.conf"
    corosync-keygen -l -k "$T/authkey" > "$T/keygen.log" || die "no key for Corosync"
}

# host_files NODE: creates the host's private directories and files
host_files() {
    mkdir -p "$T/$1"/{host,data,etc/corosync,var/lib/corosync,var/log/{corosync,pacemaker,crmsh}} "$T/$1"/var/lib/pacemaker/{blackbox,cib,cores,pengine}
    cp "$T"/{corosync.conf,authkey} "$T/$1/etc/corosync/"
    installed "$1"
}

# build_host NODE: creates the host's files, and its repld node
build_host() {
    host_files "$1"
    "$bin/replctl" --config <(sed "s|/run/replicator|$T/$1/run|" "$T/pbx.toml") --node "$1" create || die "create of $1"
}

# made CIB FILE...: loads the crmsh configurations into a new CIB file, in order, and verifies it
made() {
    local cib=$1 file
    shift
    empty_cib > "$cib"
    for file in "$@"; do
        enter "${names[0]}" env CIB_file="$cib" crm -F configure load update "$file" > "$file.log" 2>&1 || die "the configuration $file"
        ! grep -i error "$file.log" || die "the configuration $file has errors"
    done
    enter "${names[0]}" crm_verify -x "$cib" -V || die "the configuration is not valid"
}

# join_cluster CIB: starts Corosync and Pacemaker on all hosts, with this configuration
join_cluster() {
    local n
    for n in "${names[@]}"; do
        cp "$1" "$T/$n/var/lib/pacemaker/cib/cib.xml"
        chmod 600 "$T/$n/var/lib/pacemaker/cib/cib.xml"
        chown -R hacluster:haclient "$T/$n/var/lib/pacemaker" "$T/$n/var/log/pacemaker"
        echo cluster > "$T/$n/host/join"
    done
}
