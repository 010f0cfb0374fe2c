//! Words the configuration of a [`Layout`](crate::layout::Layout) for crmsh and for pcs.

use crate::build;
use crate::cib::{self, META, PARAMETERS};
use crate::xml::Element;

/// The length from which a statement continues on the next line.
const COLUMNS: usize = 120;

/// The set in which crmsh puts the defaults, unless it gets an id.
const CRM_DEFAULTS: &str = "rsc-options";

/// Whether both shells, and the agents' own scripts, take `text` as one plain word.
pub(crate) fn is_plain(text: &str) -> bool {
    text.chars()
        .all(|c| c.is_alphanumeric() || "/._-@:+".contains(c))
}

/// Returns the values of the sets with this tag, each as `NAME=VALUE`.
fn values(owner: &Element, tag: &str) -> Vec<String> {
    let word = |pair: &Element| match (pair.get("name"), pair.get("value")) {
        (name, value) if is_plain(value) => format!("{name}={value}"),
        (name, value) => format!("{name}=\"{value}\""),
    };
    cib::pairs(owner, tag).map(word).collect()
}

/// Returns `words` after `keyword`, or nothing without them.
fn clause(keyword: &str, words: &[String]) -> Vec<String> {
    Vec::from_iter((!words.is_empty()).then(|| format!("{keyword} {}", words.join(" "))))
}

fn operations(primitive: &Element) -> Vec<String> {
    let one = |op: &Element| {
        let keys = ["interval", "role", "timeout", "on-fail"].into_iter();
        let given = keys.filter(|key| !["", "0s"].contains(&op.get(key)));
        let words = given.map(|key| format!("{key}={}", op.get(key)));
        let words = Vec::from_iter(words.chain(values(op, PARAMETERS)));
        format!("op {} {}", op.get("name"), words.join(" "))
    };
    primitive.section("operations").iter().map(one).collect()
}

fn agent(primitive: &Element) -> String {
    let parts = ["class", "provider", "type"].map(|key| primitive.get(key));
    Vec::from_iter(parts.into_iter().filter(|part| !part.is_empty())).join(":")
}

fn members(top: &Element) -> String {
    Vec::from_iter(cib::primitives(top).map(Element::id)).join(" ")
}

fn statement(head: &str, parts: &[Vec<String>]) -> String {
    let mut lines = vec![head.to_owned()];
    for part in parts.iter().flatten() {
        // The operations of a resource are easier to read on lines of their own.
        let begins_line = part.starts_with("op start");
        match lines
            .last_mut()
            .filter(|line| !begins_line && line.len() + part.len() < COLUMNS)
        {
            Some(line) => *line += &format!(" {part}"),
            None => lines.push(format!("    {part}")),
        }
    }
    lines.join(" \\\n") + "\n"
}

/// Whether a group only names this member, which the cluster has already.
fn is_present(member: &Element) -> bool {
    member.tag == "primitive" && member.get("type").is_empty()
}

/// Whether [`crm`] can state a group of the cluster again without losing any of its settings.
pub(crate) fn can_restate(group: &Element) -> bool {
    let is_simple = |pair: &Element| pair.tag == "nvpair" && is_plain(pair.get("value"));
    let mut sets = group.children.iter().filter(|e| e.tag != "primitive");
    let is_meta = |set: &Element| set.tag == META && set.children.iter().all(is_simple);
    group.get("description").is_empty() && sets.next().is_none_or(is_meta) && sets.next().is_none()
}

/// Returns the pcs commands that put the new members into a group of the cluster.
fn insertions(group: &Element) -> Vec<String> {
    let members = Vec::from_iter(cib::primitives(group));
    let insert = |(at, member): (usize, &&Element)| {
        let next = members[at..].iter().find(|e| is_present(e));
        let place = next.map_or(String::new(), |e| format!(" --before {}", e.id()));
        let command = format!("resource group add {} {}{place}", group.id(), member.id());
        (!is_present(member)).then_some(command)
    };
    members.iter().enumerate().filter_map(insert).collect()
}

/// Returns the elements that get a statement, each after those that it names.
fn in_order(configuration: &Element) -> impl Iterator<Item = &Element> {
    let tops = configuration.section("resources").iter();
    let resources = tops.flat_map(|top| top.children.iter().chain([top]));
    let resources = resources.filter(|e| !is_present(e));
    resources.chain(configuration.section("constraints")).chain(
        configuration
            .children
            .iter()
            .filter(|e| !e.children.is_empty()),
    )
}

/// Returns the id of the cluster's set of defaults for all resources.
fn defaults_of(cluster: &Element) -> Option<&str> {
    Some(cib::general_sets(cluster, "rsc_defaults").first()?.id())
}

/// Returns the option of a location that prevents probes, if it has one.
fn discovery(location: &Element) -> String {
    match location.get("resource-discovery") {
        "" => String::new(),
        value => format!(" resource-discovery={value}"),
    }
}

/// Returns the input of `crm configure load update` for this cluster.
pub(crate) fn crm(configuration: &Element, cluster: &Element) -> String {
    let of = |e: &Element| {
        let (id, meta) = (e.id(), clause("meta", &values(e, META)));
        let [resource, with, node] = ["rsc", "with-rsc", "node"].map(|key| e.get(key));
        Some(match e.tag.as_str() {
            "primitive" => {
                let parameters = clause("params", &values(e, PARAMETERS));
                statement(
                    &format!("primitive {id} {}", agent(e)),
                    &[parameters, meta, operations(e)],
                )
            }
            tag @ ("clone" | "group") => statement(&format!("{tag} {id} {}", members(e)), &[meta]),
            "rsc_colocation" => format!("colocation {id} inf: {resource} {with}:Promoted\n"),
            "rsc_order" => {
                let (first, then) = (e.get("first"), e.get("then"));
                format!("order {id} Mandatory: {first}:promote {then}:start\n")
            }
            "rsc_location" => {
                let score = e.get("score").replace("INFINITY", "inf");
                format!("location {id} {resource}{} {score}: {node}\n", discovery(e))
            }
            "crm_config" => statement("property", &[values(e, "cluster_property_set")]),
            "rsc_defaults" => {
                let new = build::free_id(CRM_DEFAULTS, |id| cib::has_id(cluster, id));
                let head = match defaults_of(cluster).unwrap_or(&new) {
                    CRM_DEFAULTS => "rsc_defaults".to_owned(),
                    set => format!("rsc_defaults {set}:"),
                };
                statement(&head, &[values(e, META)])
            }
            "fencing-topology" => {
                let level = |level: &Element| match level.get("index") {
                    "1" => format!("{}: {}", level.get("target"), level.get("devices")),
                    _ => level.get("devices").to_owned(),
                };
                statement(
                    "fencing_topology",
                    &[e.children.iter().map(level).collect()],
                )
            }
            _ => return None,
        })
    };
    in_order(configuration).filter_map(of).collect()
}

/// Returns a shell script for this version of pcs. Only its last line changes the cluster.
pub(crate) fn pcs(configuration: &Element, cluster: &Element, version: [u32; 3]) -> String {
    let run = |head: &str, parts: &[_]| statement(&format!("pcs -f new.xml {head}"), parts);
    let of = |e: &Element| {
        let (id, meta) = (e.id(), values(e, META));
        let [resource, with, node] = ["rsc", "with-rsc", "node"].map(|key| e.get(key));
        let with_meta = |head: String| {
            let meta = clause(&format!("resource meta {id}"), &meta);
            String::from_iter([head].iter().chain(&meta).map(|line| run(line, &[])))
        };
        Some(match e.tag.as_str() {
            "primitive" => {
                let head = match cib::is_fence(e) {
                    true => format!("stonith create {id} {}", e.get("type")),
                    false => format!("resource create {id} {}", agent(e)),
                };
                run(
                    &head,
                    &[values(e, PARAMETERS), operations(e), clause("meta", &meta)],
                )
            }
            "clone" => with_meta(format!("resource clone {} {id}", members(e))),
            "group" if e.children.iter().any(is_present) => {
                insertions(e).iter().map(|line| run(line, &[])).collect()
            }
            "group" => with_meta(format!("resource group add {id} {}", members(e))),
            "rsc_colocation" => run(
                &format!("constraint colocation add {resource} with Promoted {with} id={id}"),
                &[],
            ),
            "rsc_order" => {
                let (first, then) = (e.get("first"), e.get("then"));
                let head = format!("constraint order promote {first} then start {then}");
                run(&format!("{head} kind=Mandatory id={id}"), &[])
            }
            "rsc_location" => {
                let key = if version < [0, 12, 0] {
                    "-- "
                } else {
                    "score="
                };
                let head = format!("constraint location add {id} {resource} {node}");
                run(
                    &format!("{head} {key}{}{}", e.get("score"), discovery(e)),
                    &[],
                )
            }
            "crm_config" => run("property set", &[values(e, "cluster_property_set")]),
            "rsc_defaults" => {
                let verb =
                    defaults_of(cluster).map_or("create".to_owned(), |set| format!("update {set}"));
                run(&format!("resource defaults set {verb} meta"), &[meta])
            }
            "fencing-topology" => String::from_iter(e.children.iter().map(|level| {
                let words = ["index", "target", "devices"].map(|key| level.get(key));
                run(
                    &format!("stonith level add {}", words.join(" ").replace(',', " ")),
                    &[],
                )
            })),
            _ => return None,
        })
    };
    let lines = [
        "set -e",
        "work=$(mktemp -d)",
        "trap 'rm -r \"$work\"' EXIT",
        "cd \"$work\"",
        "pcs cluster cib old.xml",
        "cp old.xml new.xml\n",
    ];
    lines.join("\n")
        + &String::from_iter(in_order(configuration).filter_map(of))
        + "pcs cluster cib-push new.xml diff-against=old.xml\n"
}
