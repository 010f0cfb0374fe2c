# A client that writes without a pause and finds the Primary again when it loses it. For released.sh.
#
#   released.py DIR    of the nodes in DIR; each of its three forks has a part of the volume of its own, and records of its own size
#
# After each loss, and at the end, all that it was told is durable has to be there. For each 4 KiB of that DIR/written gets a byte longer;
# with DIR/written.stop there it ends.
import glob, os, sys, time, nbd

PART = 8 << 20
dir, parent = sys.argv[1], os.getpid()
# A volume has one writer, and the forks of a program count as one.
number = next((n for n in range(3) if os.fork() == 0), None)
if number is None:
    sys.exit(any(os.wait()[1] for _ in range(3)))
size = (4096, 262144)[number % 2]
written = os.open(f"{dir}/written", os.O_WRONLY | os.O_CREAT | os.O_APPEND)


def connect():
    end = time.monotonic() + 300
    while time.monotonic() < end and os.getppid() == parent:
        for socket in glob.glob(f"{dir}/*/run/nbd.sock"):
            server = nbd.NBD()
            server.set_export_name("db")
            try:
                server.connect_unix(socket)
                return server
            except nbd.Error:  # It is no Primary, or gone.
                pass
        time.sleep(0.05)
    sys.exit("nobody serves")


def record(n):
    return (b"%015d\n" % n) * (size // 16) if n else bytes(size)


# Of each place the record that is durable there.
durable = [0] * (PART // size)


def check(unanswered=None):
    """Of the write that was not answered either version may be there."""
    part = server.pread(PART, number * PART)
    for place, n in enumerate(durable):
        found = part[place * size : (place + 1) * size]
        if found != record(n) and (place, found) != unanswered:
            sys.exit(f"client {number}: at {place} of {size} bytes record {n} is lost, there is {bytes(found[:16])}")


server, n = connect(), 0
while not os.path.exists(f"{dir}/written.stop") and os.getppid() == parent:
    n += 1
    place = n * 7919 % len(durable)
    while True:
        try:
            server.pwrite(record(n), number * PART + place * size, nbd.CMD_FLAG_FUA)
            break
        except nbd.Error as error:
            if server.aio_is_ready():
                sys.exit(f"client {number}: a write failed: {error}")
        while True:
            server = connect()
            try:
                check((place, record(n)))
                break
            except nbd.Error:
                pass
    durable[place] = n
    os.write(written, bytes(size // 4096))
    time.sleep(0.01)
check()
server.shutdown()
