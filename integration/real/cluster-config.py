"""What a cluster's configuration says, whoever wrote it: Pacemaker's own check does not look at this.

sound CIB             no failure is forgotten while an action may still run: Pacemaker decides nothing until it has ended
same CIB OTHER        whether both say the same; OTHER may have operations besides, as pcs takes them from the agents
"""

import sys
import xml.etree.ElementTree

SECONDS = {"": 1, "s": 1, "m": 60, "min": 60, "h": 3600, "ms": 0.001}


def seconds(text):
    number = text.rstrip("hmins")
    return float(number) * SECONDS[text[len(number):]]


def pairs(element, kind):
    return {pair.get("name"): pair.get("value") for pair in element.findall("./%s/nvpair" % kind)}


def operations(element):
    """By what Pacemaker tells them apart by."""
    found = {}
    for op in element.findall("./operations/op"):
        words = {key: op.get(key) for key in ("role", "on-fail") if op.get(key)}
        words["timeout"] = seconds(op.get("timeout", "0"))
        found[op.get("name"), seconds(op.get("interval", "0"))] = (words, pairs(op, "instance_attributes"))
    return found


def read(path):
    root = xml.etree.ElementTree.parse(path).getroot().find("configuration")
    resources, ops = {}, {}
    for element in root.find("resources").iter():
        if element.tag not in ("primitive", "group", "clone"):
            continue
        agent = [element.get(key) for key in ("class", "provider", "type")]
        members = [child.get("id") for child in element if child.tag in ("primitive", "group")]
        resources[element.get("id")] = (agent, pairs(element, "instance_attributes"), pairs(element, "meta_attributes"), members)
        ops[element.get("id")] = operations(element)
    # Their names are free, and what is the default may be said.
    constraints = [
        sorted((key, value) for key, value in element.items() if key != "id" and value.lower() not in ("start", "started"))
        for element in root.findall("constraints/*")
    ]
    return {
        "resources": resources,
        "operations": ops,
        "constraints": sorted(constraints),
        "properties": pairs(root.find("crm_config"), "cluster_property_set"),
        "levels": sorted([level.get(key) for key in ("target", "index", "devices")] for level in root.iter("fencing-level")),
        "defaults": pairs(root.find("rsc_defaults") or root, "meta_attributes"),
    }


def sound(path):
    cib = read(path)
    sets = [cib["defaults"]] + [meta for _, _, meta, _ in cib["resources"].values()]
    expiry = min((meta["failure-timeout"] for meta in sets if "failure-timeout" in meta), key=seconds, default=None)
    if expiry is None:
        return
    longest = seconds(cib["properties"].get("stonith-timeout", "60s")), "stonith-timeout"
    for resource, ops in cib["operations"].items():
        for (name, interval), (words, _) in ops.items():
            # Nothing waits for a monitor that recurs.
            if interval == 0:
                longest = max(longest, (words["timeout"], "%s of %s" % (name, resource)))
    if seconds(expiry) <= longest[0]:
        sys.exit("failure-timeout=%s is no longer than %s, %d s: a failure is forgotten before it is dealt with" % (expiry, *reversed(longest)))


def same(path, other_path):
    ours, other = read(path), read(other_path)
    for resource, ops in ours["operations"].items():
        theirs = other["operations"].get(resource, {})
        other["operations"][resource] = {key: theirs[key] for key in ops if key in theirs}
    for part, value in ours.items():
        if value != other[part]:
            sys.exit("the %s differ:\n%s\n%s" % (part, value, other[part]))


if __name__ == "__main__":
    {"sound": sound, "same": same}[sys.argv[1]](*sys.argv[2:])
