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
row_three_nvme() { commits 10gbit nvme nvme nvme; }
row_three_cloud() { commits cloud cloud cloud cloud; }

logs() { seq "$1" | sed 's|^|/mnt/log|'; }

# start_writers WRITERS LINK DISK...: a site with a log for each writer
start_writers() {
    files=$(logs "$1")
    shift
    start_site 32 "$@"
    make_ext4 "$device" /mnt "${volume_mib}M"
    for file in $files; do quietly load copy "$file" 1; done
    settle
}

# These commits fill half of the journal, and repld writes its stores after a quarter.
crowd_commits=4000

# measure_writers NAME WRITERS [COMMITS]
# shellcheck disable=SC2046
measure_writers() { measure_commits "$1" 0 "${3:-$crowd_commits}" $(logs "$2"); }

# One or two writers need fewer commits, because those take more than 5 s.
row_writers() {
    start_writers 32 1gbit slow slow
    measure_writers writers-1 1 1300
    measure_writers writers-2 2 2600
    for _ in $(each_round); do measure_writers writers 4; done
    for writers in 16 32; do measure_writers writers-$writers $writers; done
}

row_depth() {
    start_writers 8 10gbit nvme nvme
    measure_writers depth-4 4
    measure_writers depth 8
}

row_gp3() {
    start_writers 16 cloud gp3 gp3
    count_operations gp3-1 600 measure_commits gp3-1 $commit_pause_ms 600 /mnt/log1
    settle
    count_operations gp3 $crowd_commits measure_writers gp3 16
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

# recordings DISK: they replace deleted ones, so undo must save those. They are more than twice the journal.
recordings() {
    start_database 64 cloud "$1" "$1"
    quietly load copy /mnt/old 224
    rm /mnt/old
    settle
    # The unit is one second of one of the 500 calls.
    count_operations "$row" $((500 * 20)) measure "$row" load record /mnt 20
}
row_recordings() { recordings cloud; }
row_gp3_recordings() { recordings gp3; }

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
