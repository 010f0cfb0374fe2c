# shellcheck shell=bash disable=SC2034
# The loads of a phone system, as fio jobs, for day.sh and the guest of beside-drbd.sh. The caller
# appends each job's target.

# A database commits 8 KiB, and pauses for 2 ms.
commits=(--name=commits --rw=randwrite --bs=8k --size=16M --thinktime=2ms)
# 100 calls are recorded: 3 MB/s in writes of 18 KiB on average.
calls=(--name=calls --rw=write --bssplit=16k/50:20k/50 --size=32M --rate=3000000)
# A copy writes as fast as it can, in the requests that the kernel's write-back sends.
copy=(--name=copy --rw=write --bs=128k)
