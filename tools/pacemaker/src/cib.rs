//! Reads single values from Pacemaker's configuration.

use crate::xml::{COMMENT, Element};

pub(crate) const PARAMETERS: &str = "instance_attributes";
pub(crate) const META: &str = "meta_attributes";
/// The set of properties that wins against all others.
const FIRST_SET: &str = "cib-bootstrap-options";
/// The first schema that has the role `Promoted`.
const SCHEMA_MIN: (u32, u32) = (3, 7);
/// Pacemaker takes any score from this one on as infinite.
pub(crate) const INFINITY: i64 = 1_000_000;

pub(crate) fn is_agent(element: &Element, provider: &str, kind: &str) -> bool {
    element.tag == "primitive" && [element.get("provider"), element.get("type")] == [provider, kind]
}

pub(crate) fn is_fence(element: &Element) -> bool {
    element.tag == "primitive" && element.get("class") == "stonith"
}

pub(crate) fn is_clone(element: &Element) -> bool {
    element.tag == "clone" || element.tag == "master"
}

/// Whether a primitive is a unit of systemd, or an init script.
pub(crate) fn is_unit(element: &Element) -> bool {
    ["systemd", "service", "lsb"].contains(&element.get("class"))
}

pub(crate) fn primitives(top: &Element) -> impl Iterator<Item = &Element> {
    top.all().filter(|element| element.tag == "primitive")
}

/// Returns the `nvpair` elements of a resource's sets with this tag.
pub fn pairs<'a>(resource: &'a Element, tag: &str) -> impl Iterator<Item = &'a Element> {
    let sets = resource.children.iter().filter(move |set| set.tag == tag);
    sets.flat_map(|set| &set.children)
}

fn value<'a>(mut pairs: impl Iterator<Item = &'a Element>, name: &str) -> Option<&'a str> {
    Some(pairs.find(|pair| pair.get("name") == name)?.get("value"))
}

pub fn parameter<'a>(primitive: &'a Element, name: &str) -> Option<&'a str> {
    value(pairs(primitive, PARAMETERS), name)
}

/// Returns a meta attribute that the resource itself sets.
pub(crate) fn own_meta<'a>(resource: &'a Element, name: &str) -> Option<&'a str> {
    value(pairs(resource, META), name)
}

/// Returns the sets of a section such as `rsc_defaults`, the decisive one first. Sets that a rule
/// limits do not count.
pub(crate) fn general_sets<'a>(cib: &'a Element, section: &str) -> Vec<&'a Element> {
    let sets = cib.section(section).iter().filter(|set| set.tag != COMMENT);
    let mut general =
        Vec::from_iter(sets.filter(|set| set.children.iter().all(|child| child.tag != "rule")));
    general.sort_by_key(|set| (set.id() != FIRST_SET, -score(set.get("score")).unwrap_or(0)));
    general
}

/// Returns a value of the [`general_sets`].
pub(crate) fn in_section<'a>(cib: &'a Element, section: &str, name: &str) -> Option<&'a str> {
    let sets = general_sets(cib, section).into_iter();
    value(sets.flat_map(|set| &set.children), name)
}

/// Whether resources run only where a constraint allows it.
pub(crate) fn is_opt_in(cib: &Element) -> bool {
    property(cib, "symmetric-cluster").is_some_and(|value| !is_true(value))
}

/// Whether an element outside the status has this id.
pub(crate) fn has_id(cib: &Element, id: &str) -> bool {
    let sections = cib.children.iter().filter(|e| e.tag != "status");
    sections.flat_map(Element::all).any(|e| e.id() == id)
}

pub fn property<'a>(cib: &'a Element, name: &str) -> Option<&'a str> {
    in_section(cib, "crm_config", name)
}

/// Returns a resource, followed by its group and its clone.
pub(crate) fn lineage<'a>(cib: &'a Element, resource: &Element) -> Vec<&'a Element> {
    let all = cib.section("resources").iter().flat_map(Element::all);
    let mut line = Vec::from_iter(all.filter(|e| e.all().any(|e| std::ptr::eq(e, resource))));
    line.reverse();
    line
}

/// Returns a meta attribute of a resource, and the resource that sets it unless it is a default.
pub(crate) fn meta<'a>(
    cib: &'a Element,
    resource: &Element,
    name: &str,
) -> Option<(&'a str, Option<&'a Element>)> {
    let mut line = lineage(cib, resource).into_iter();
    line.find_map(|owner| Some((own_meta(owner, name)?, Some(owner))))
        .or_else(|| Some((in_section(cib, "rsc_defaults", name)?, None)))
}

/// Whether Pacemaker's `value` means `true`.
pub fn is_true(value: &str) -> bool {
    ["true", "on", "yes", "y", "1"].contains(&value.to_ascii_lowercase().as_str())
}

pub(crate) fn is_promoted(role: &str) -> bool {
    ["promoted", "master"].contains(&role.to_ascii_lowercase().as_str())
}

/// Reads a score or a fail count.
pub(crate) fn score(text: &str) -> Option<i64> {
    match text {
        "INFINITY" | "+INFINITY" => Some(INFINITY),
        "-INFINITY" => Some(-INFINITY),
        number => Some(number.parse::<i64>().ok()?.clamp(-INFINITY, INFINITY)),
    }
}

/// Reads a duration such as `90`, `2min` or `PT2M`.
pub(crate) fn seconds(text: &str) -> Option<u64> {
    let text = text.trim().to_ascii_lowercase();
    let text = text.strip_prefix("pt").unwrap_or(&text);
    let unit = text.trim_start_matches(|c: char| c.is_ascii_digit());
    let number: u64 = text.strip_suffix(unit)?.parse().ok()?;
    match unit.trim() {
        "ms" | "msec" => Some(number.div_ceil(1000)),
        "" | "s" | "sec" => Some(number),
        "m" | "min" => number.checked_mul(60),
        "h" | "hr" => number.checked_mul(3600),
        _ => None,
    }
}

/// Whether the schema must be upgraded before our configuration is valid.
pub fn has_old_schema(cib: &Element) -> bool {
    let version = || {
        let number = cib.get("validate-with").strip_prefix("pacemaker-")?;
        let (major, minor) = number.split_once('.')?;
        Some((major.parse().ok()?, minor.parse().ok()?))
    };
    version().is_some_and(|version| version < SCHEMA_MIN)
}

pub(crate) fn node_names(cib: &Element) -> impl Iterator<Item = &str> {
    let nodes = cib.section("nodes").iter().filter(|e| e.tag == "node");
    nodes.map(|node| node.get("uname"))
}

/// Whether two names differ only in their case or their domain.
pub(crate) fn is_same_host(one: &str, other: &str) -> bool {
    let short = |name: &str| name.split('.').next().unwrap_or(name).to_ascii_lowercase();
    short(one) == short(other)
}

/// Returns Pacemaker's name for a host. It may have a domain that the host name lacks.
pub fn node_named(cib: &Element, host: &str) -> Option<String> {
    let found = node_names(cib).find(|name| *name == host);
    found
        .or_else(|| node_names(cib).find(|name| is_same_host(name, host)))
        .map(str::to_owned)
}

/// Returns the configuration with each template and each `id-ref` written out.
pub(crate) fn resolved(cib: &Element) -> Element {
    let find = |tag: &str, id: &str| {
        let mut all = cib.all().take_while(|_| !id.is_empty());
        all.find(|e| e.tag == tag && e.id() == id)
    };
    let mut copy = cib.clone();
    copy.change_all(&mut |element| {
        // A rule can refer to itself.
        if let Some(target) = find(&element.tag, element.get("id-ref")).filter(|e| e.tag != "rule")
        {
            let own = std::mem::replace(element, target.clone());
            if !own.get("name").is_empty() {
                element.set("name", own.get("name"));
            }
        }
        if let Some(template) = find("template", element.get("template")) {
            for key in ["class", "provider", "type"] {
                element.set(key, template.get(key));
            }
            element.children.extend(template.children.iter().cloned());
        }
    });
    copy
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_its_exact_node_or_else_the_one_with_its_short_name() {
        let nodes =
            ["a.one", "a.two", "B.one", "c"].map(|name| Element::new("node", &[("uname", name)]));
        let cib = Element::new("nodes", &[]).with(nodes);
        let found =
            ["a.two", "b", "c.one", "cc"].map(|host| node_named(&cib, host).unwrap_or_default());
        assert_eq!(found, ["a.two", "B.one", "c", ""]);
    }

    #[test]
    fn a_duration_has_several_spellings() {
        for text in ["120", "120s", "2min", "2 M", "PT2M", "120000ms"] {
            assert_eq!(seconds(text), Some(120), "{text}");
        }
        assert_eq!(seconds("soon"), None);
    }
}
