# shellcheck shell=sh disable=SC2154
# The rows of the race. Every side runs the same code.

commit_pause_ms=10

# start_database ARGUMENT...: a site with ext4 and a database's log
start_database() {
    start_site "$@"
    make_ext4 "$device" /mnt "${volume_mib}M"
    quietly load copy /mnt/log 1
    settle
}

# measure_commits NAME PAUSE-MS COUNT FILE...: fails unless repld has written its stores meanwhile,
# because it can defer that work for 5 s
measure_commits() {
    [ "$program" != repld ] || committed=$(sequence committed)
    name=$1
    shift
    measure "$name" load commit "$@"
    [ "$program" != repld ] || must [ "$(sequence applied)" -gt "$committed" ]
}

# commits LINK DISK...
commits() {
    start_database 32 "$@"
    measure "$row-read" load read /mnt/log 1 100
    measure_commits "$row" $commit_pause_ms 1000 /mnt/log
}
row_nvme() { commits 10gbit nvme nvme; }
row_sata() { commits 1gbit sata sata; }
row_cloud() { commits cloud cloud cloud; }
row_three() { commits 1gbit sata slow sata; }

row_writers() {
    start_database 32 1gbit slow slow
    for n in 2 3 4; do quietly load copy /mnt/log$n 1; done
    settle
    measure_commits writers-one 0 1300 /mnt/log
    measure_commits writers 0 1000 /mnt/log*
}

# The standby's write takes 10 ms, and its flush 10 ms more. So a commit of less than 20 ms has not
# waited for the flush. A write with O_DIRECT and O_DSYNC is the control, which must wait for both.
row_flush() {
    start_database 32 1gbit sata crawling
    measure_commits flush 50 100 /mnt/log
    must umount /mnt
    settle
    measure flush-direct load write "$device" 1 1
}

# copies LINK DISK DISK: each copy is twice the journal
copies() {
    start_database 96 "$@"
    # repld limits a copy for 10 s after a small write.
    sleep 2
    measure "$row-alone" load copy /mnt/copy $((journal_mib * 2))
    for _ in $(each_round); do
        settle
        measure "$row" load beside $commit_pause_ms /mnt/log load copy /mnt/copy $((journal_mib * 2))
    done
}
row_copy() { copies 1gbit nvme nvme; }
row_limit() { copies cloud cloud cloud; }

# The recordings replace deleted ones, so undo must save those. They are more than twice the journal.
row_recordings() {
    start_database 64 cloud cloud cloud
    quietly load copy /mnt/old 224
    rm /mnt/old
    settle
    measure recordings load record /mnt 20
}

row_silent() {
    start_database 32 1gbit sata sata
    for _ in $(each_round); do
        { sleep 0.1 && "${program}_lose_standby"; } &
        measure silent load commit $commit_pause_ms 20 /mnt/log
        "${program}_regain_standby"
        await_sync
    done
}

# The standby misses more than the journal holds.
row_resync() {
    start_database 16 1gbit nvme nvme
    for round in $(each_round); do
        "${program}_lose_standby"
        quietly load copy "/mnt/missed$((round % 8))" 24
        sleep 1
        "${program}_regain_standby"
        must load await "$status" "$resyncing"
        # The resync is short. With longer pauses, most rounds would miss its worst moment.
        measure resync load beside 1 /mnt/log load await "$status" "$in_sync"
    done
}

# small_requests MIB
small_requests() {
    start_site 64 instant instant instant
    quietly load fill "$device" "$1"
    settle
    count "$row" 10 1000 load "$row" "$device" "$1"
}
row_write() { small_requests 24; }
row_read() { small_requests 4; }

row_mib() {
    start_site 128 instant instant instant
    settle
    count mib-fresh 10 48 load fill "$device"
    settle
    count mib 10 48 load fill "$device"
}
