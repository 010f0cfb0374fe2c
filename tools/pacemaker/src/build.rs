//! Makes the elements of Pacemaker's configuration.

use crate::cib::{self, META, PARAMETERS};
use crate::table::{self, Operation, Place};
use crate::xml::Element;

pub(crate) type Values = Vec<(&'static str, String)>;

/// Returns the advised meta attributes for one kind of resource.
pub(crate) fn settings(place: Place) -> Values {
    let there = table::SETTINGS.iter().filter(|s| s.place == place);
    there.map(|s| (s.names[0], s.value.to_owned())).collect()
}

/// Returns a set of names and values for the element `owner`, unless there are none.
pub(crate) fn set(tag: &str, owner: &str, values: &[(&str, String)]) -> Option<Element> {
    let set = format!("{owner}-{tag}");
    let pair = |(name, value): &(&str, String)| {
        let id = format!("{set}-{name}");
        Element::new("nvpair", &[("id", &id), ("name", name), ("value", value)])
    };
    (!values.is_empty()).then(|| Element::new(tag, &[("id", &set)]).with(values.iter().map(pair)))
}

/// Adds the meta attributes that a new resource does not have yet.
pub(crate) fn with_meta(mut resource: Element, more: &[(&str, String)]) -> Element {
    let own = cib::pairs(&resource, META).map(|e| (e.get("name"), e.get("value").to_owned()));
    let is_new = |(name, _): &&(&str, String)| cib::own_meta(&resource, name).is_none();
    let all = Vec::from_iter(own.chain(more.iter().filter(is_new).cloned()));
    let meta = set(META, resource.id(), &all);
    resource.children.retain(|child| child.tag != META);
    resource.with(meta)
}

pub(crate) fn duration(seconds: u64) -> String {
    match seconds {
        3600.. if seconds.is_multiple_of(3600) => format!("{}h", seconds / 3600),
        _ => format!("{seconds}s"),
    }
}

pub(crate) fn operation(owner: &str, advised: &Operation) -> Element {
    let (name, interval) = (advised.name, duration(advised.interval_s));
    let id = format!("{owner}-{name}-interval-{interval}");
    let mut op = Element::new(
        "op",
        &[("id", &id), ("name", name), ("interval", &interval)],
    );
    op.set("timeout", &duration(advised.timeout_s));
    advised.role.inspect(|role| op.set("role", role));
    if advised.role == Some("Promoted") {
        // A failed Primary keeps replicating, and can be promoted again.
        op.set("on-fail", "demote");
    }
    let level = Vec::from_iter(advised.writes.then(|| ("OCF_CHECK_LEVEL", "20".to_owned())));
    op.with(set(PARAMETERS, &id, &level))
}

/// `agent` has the form `ocf:PROVIDER:TYPE` or `CLASS:TYPE`.
pub(crate) fn primitive(
    id: &str,
    agent: &str,
    parameters: &[(&str, String)],
    operations: &[Operation],
) -> Element {
    let keys: &[_] = match agent.starts_with("ocf:") {
        true => &["class", "provider", "type"],
        false => &["class", "type"],
    };
    let mut primitive = Element::new("primitive", &[("id", id)]);
    for (key, value) in keys.iter().zip(agent.splitn(keys.len(), ':')) {
        primitive.set(key, value);
    }
    let list = Element::new("operations", &[]).with(operations.iter().map(|op| operation(id, op)));
    primitive
        .with(set(PARAMETERS, id, parameters))
        .with((!operations.is_empty()).then_some(list))
}

/// `renamed` has the hosts with another name in Pacemaker, as `PACEMAKER:OURS`.
pub(crate) fn fence(id: &str, config: &str, renamed: &[String]) -> Element {
    let mut parameters = vec![("config", config.to_owned())];
    parameters.extend((!renamed.is_empty()).then(|| ("pcmk_host_map", renamed.join(";"))));
    let meta = set(META, id, &settings(Place::Fence));
    primitive(id, "stonith:fence_repl", &parameters, table::FENCE).with(meta)
}

/// Returns one fencing level of a node. All its `devices` must succeed.
pub(crate) fn level(id: &str, node: &str, index: u32, devices: &str) -> Element {
    let mut level = Element::new("fencing-level", &[("id", id), ("target", node)]);
    level.set("index", &index.to_string());
    level.set("devices", devices);
    level
}

/// Returns a resource that makes `ip` the source of the host's traffic through its network.
pub(crate) fn source(id: &str, ip: &str) -> Element {
    primitive(
        id,
        "ocf:replicator:source",
        &[("ip", ip.to_owned())],
        table::SOURCE,
    )
}

/// Returns a clone that does nothing. Pacemaker unfences a running host only for a resource that
/// requires it, and this one can restart without harm.
pub(crate) fn unfencing_clone(id: &str) -> Element {
    let meta = set(META, id, &[("requires", "unfencing".to_owned())]);
    let nothing = primitive(id, "ocf:pacemaker:Dummy", &[], &[]).with(meta);
    clone(nothing)
}

/// Returns a clone of `replicator-reset@.service`. A parameter of `ocf:replicator:volume` would not
/// do: Pacemaker records a reload as a start, and can then promote again and restart the service.
pub(crate) fn reset_clone(id: &str, unit: &str) -> Element {
    clone(primitive(id, &format!("systemd:{unit}"), &[], table::RESET))
}

pub(crate) fn clone_id(primitive: &str) -> String {
    format!("cl_{primitive}")
}

fn clone(primitive: Element) -> Element {
    Element::new("clone", &[("id", &clone_id(primitive.id()))]).with([primitive])
}

/// Returns the unit that resets a fenced host, given that of `repld`.
pub(crate) fn reset_unit(repld_unit: &str) -> String {
    repld_unit.replacen("repld", "replicator-reset", 1)
}

/// Runs `resource` only where `on` runs. With `is_clone`, only where that is promoted.
pub(crate) fn colocation(resource: &str, on: &str, is_clone: bool) -> Element {
    let id = format!("{resource}_with_{on}");
    let mut with = Element::new("rsc_colocation", &[("id", &id), ("rsc", resource)]);
    with.set("with-rsc", on);
    with.set("score", "INFINITY");
    if is_clone {
        with.set("with-rsc-role", "Promoted");
    }
    with
}

/// Starts `resource` after `on`. With `is_clone`, after its promotion.
pub(crate) fn order(resource: &str, on: &str, is_clone: bool) -> Element {
    let id = format!("{resource}_after_{on}");
    let mut after = Element::new("rsc_order", &[("id", &id), ("kind", "Mandatory")]);
    after.set("first", on);
    after.set("first-action", if is_clone { "promote" } else { "start" });
    after.set("then", resource);
    after.set("then-action", "start");
    after
}

/// Lets `resource` run on a node, without a preference for it.
pub(crate) fn allowed_on(id: &str, resource: &str, node: &str) -> Element {
    let attributes = [
        ("id", id),
        ("rsc", resource),
        ("node", node),
        ("score", "0"),
    ];
    Element::new("rsc_location", &attributes)
}

/// Keeps `resource` from a node.
pub(crate) fn ban(id: &str, resource: &str, node: &str) -> Element {
    let mut ban = allowed_on(id, resource, node);
    ban.set("score", "-INFINITY");
    ban
}

/// Keeps `resource` and its probes from a node that has no data.
pub(crate) fn never_on(id: &str, resource: &str, node: &str) -> Element {
    let mut ban = ban(id, resource, node);
    ban.set("resource-discovery", "never");
    ban
}

/// Returns `wanted`, with a number if that id `is_taken`.
pub(crate) fn free_id(wanted: &str, is_taken: impl Fn(&str) -> bool) -> String {
    let numbered = (2..).map(|number| format!("{wanted}_{number}"));
    let mut ids = std::iter::once(wanted.to_owned()).chain(numbered);
    ids.find(|id| !is_taken(id))
        .expect("the numbers do not end")
}
