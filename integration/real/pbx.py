"""What pbx.sh knows of its phones, from the traces that SIPp writes, and of what was recorded of them.

pbx.py silence TRACE SINCE         the longest time without any answer that ends after SINCE, of phones that try all the time
pbx.py patience TRACE              the longest time between a request, however often it was sent, and its answer
pbx.py answered TRACE METHOD [SINCE [UNTIL]]
                                   the Call-IDs of all requests that got a 200, each on a line
pbx.py heard FILE...               what the recordings of a call have of it, in the order of time; fails if that is not right
pbx.py medians FILE                of lines as "1.300 until the next answer, 1.100 started, ...", for each of these words
"""

import statistics
import struct
import sys


def messages(path):
    """The time, "S" or "R", the Call-ID, the CSeq and the first line of each message."""
    for line in open(path, errors="replace"):
        fields = line.rstrip("\n").split("\t")
        if len(fields) >= 7:
            yield float(fields[2]), fields[3], fields[4], fields[5], fields[6]


def is_ok(first_line):
    return first_line.startswith("SIP/2.0 200 ")


def silence(path, since):
    answers = [at for at, way, _, _, line in messages(path) if way == "R"]
    return max((after - before, before, after) for before, after in zip(answers, answers[1:]) if after > float(since))


def patience(path):
    sent, longest = {}, 0.0
    for at, way, call, cseq, line in messages(path):
        if way == "S":
            sent.setdefault((call, cseq), at)
        elif is_ok(line) and (call, cseq) in sent:
            longest = max(longest, at - sent[call, cseq])
    return longest


def answered(path, method, since="0", until="inf"):
    found = {
        call: None
        for at, way, call, cseq, line in messages(path)
        if way == "R" and is_ok(line) and method in cseq and float(since) < at < float(until)
    }
    return list(found)


def numbers(path, port):
    """The numbers that the caller speaks, one each 20 ms, in packets that come from this port."""
    data = open(path, "rb").read()
    at = 24
    while at + 16 <= len(data):
        length = struct.unpack_from("<8xI", data, at)[0]
        packet = data[at + 16 : at + 16 + length]
        at += 16 + length
        # After the headers of IPv4, UDP and RTP.
        if len(packet) == length and struct.unpack_from("!H", packet, 20)[0] == port:
            yield int(packet[40:46])


def heard(*paths):
    parts = []
    for path in paths:
        said, echoed = sorted(set(numbers(path, 7000))), set(numbers(path, 6000))
        if not said:
            sys.exit("%s has nothing of the caller" % path)
        # Packets may overtake each other, and on a busy machine one may get lost before rtpengine has it.
        missing = said[-1] + 1 - said[0] - len(said)
        if missing > 1 + len(said) // 100:
            sys.exit("%s lacks %d packets of the caller" % (path, missing))
        # The callee's phone sends back what it hears. The last of it may be on its way, or the first when rtpengine has just started.
        if len(echoed.intersection(said)) < 0.8 * len(said) - 10:
            sys.exit("%s: of %d packets that the caller sent the callee heard %d" % (path, len(said), len(echoed)))
        parts.append(said)
    if parts[0][0] != 0:
        sys.exit("the beginning of the call is missing")
    return ", then ".join("%.1f to %.1f s" % (part[0] / 50, part[-1] / 50) for part in parts)


def medians(path):
    steps = {}
    for line in open(path):
        for part in line.strip().split(", "):
            seconds, step = part.split(" ", 1)
            steps.setdefault(step, []).append(float(seconds))
    for step, times in steps.items():
        yield "%6.3f s  %s (%.3f to %.3f, %d times)" % (statistics.median(times), step, min(times), max(times), len(times))


def main():
    verb, *rest = sys.argv[1:]
    if verb == "silence":
        print("%.3f %.6f %.6f" % silence(*rest))
    elif verb == "patience":
        print("%.2f" % patience(*rest))
    elif verb == "answered":
        print("\n".join(answered(*rest)))
    elif verb == "medians":
        print("\n".join(medians(*rest)))
    elif verb == "heard":
        print(heard(*rest))
    else:
        sys.exit(__doc__)


if __name__ == "__main__":
    main()
