//! The shell lines that change Pacemaker's configuration.

use repl_cluster::host::shell::quoted;

use crate::build;
use crate::xml::Element;

fn cibadmin(verb: &str, section: &str, element: &Element) -> String {
    let xml = quoted(&element.to_string().replace('\n', ""));
    format!("cibadmin --{verb} --scope {section} --xml-text {xml}")
}

pub(crate) fn create(section: &str, element: &Element) -> String {
    cibadmin("create", section, element)
}

/// Merges `element` into the part of a resource that has its tag and id.
pub(super) fn modify(element: &Element) -> String {
    cibadmin("modify", "resources", element)
}

/// Replaces the resource that has the tag and id of `element`.
pub(super) fn replace(element: &Element) -> String {
    cibadmin("replace", "resources", element)
}

pub(crate) fn delete_location(id: &str) -> String {
    let xml = quoted(&format!("<rsc_location id=\"{id}\"/>"));
    format!("cibadmin --delete --xml-text {xml}")
}

/// Adds fencing levels, and changes those whose ids exist.
pub(super) fn levels(levels: Vec<Element>) -> String {
    let topology = Element::new("fencing-topology", &[]).with(levels);
    cibadmin("modify --allow-create", "configuration", &topology)
}

pub(super) fn property(name: &str, value: &str) -> String {
    format!("crm_attribute --name {name} --update {value}")
}

pub(super) fn parameter(owner: &Element, name: &str, value: &str) -> String {
    let (id, value) = (quoted(owner.id()), quoted(value));
    format!("crm_resource --resource {id} --set-parameter {name} --parameter-value {value}")
}

/// Sets a meta attribute of a resource, or else the default for all.
pub(crate) fn meta(owner: Option<&Element>, name: &str, value: &str) -> String {
    match owner {
        Some(owner) => parameter(owner, name, value) + " --meta",
        None => format!("crm_attribute --type rsc_defaults --name {name} --update {value}"),
    }
}

/// Deletes a meta attribute of a resource, or else the default for all.
pub(super) fn delete_meta(owner: Option<&Element>, name: &str) -> String {
    match owner.map(|owner| quoted(owner.id())) {
        Some(id) => format!("crm_resource --resource {id} --delete-parameter {name} --meta"),
        None => format!("crm_attribute --type rsc_defaults --name {name} --delete"),
    }
}

pub(crate) fn free_id(cib: &Element, wanted: &str) -> String {
    build::free_id(wanted, |id| {
        cib.all()
            .any(|e| e.id() == id || e.id() == build::clone_id(id))
    })
}
