//! The shell lines that change Pacemaker's configuration.

use nbd_server::shell::quoted;

use crate::build;
use crate::xml::Element;

fn cibadmin(verb: &str, section: &str, element: &Element) -> String {
    let xml = quoted(&element.to_string().replace('\n', ""));
    format!("cibadmin --{verb} --scope {section} --xml-text {xml}")
}

pub(super) fn create(section: &str, element: &Element) -> String {
    cibadmin("create", section, element)
}

/// Merges `element` into the part of a resource that has its tag and id.
pub(super) fn modify(element: &Element) -> String {
    cibadmin("modify", "resources", element)
}

pub(super) fn property(name: &str, value: &str) -> String {
    format!("crm_attribute --name {name} --update {value}")
}

pub(super) fn parameter(owner: &Element, name: &str, value: &str) -> String {
    let (id, value) = (quoted(owner.id()), quoted(value));
    format!("crm_resource --resource {id} --set-parameter {name} --parameter-value {value}")
}

/// Sets a meta attribute of a resource, or else the default for all.
pub(super) fn meta(owner: Option<&Element>, name: &str, value: &str) -> String {
    match owner {
        Some(owner) => parameter(owner, name, value) + " --meta",
        None => format!("crm_attribute --type rsc_defaults --name {name} --update {value}"),
    }
}

pub(super) fn free_id(cib: &Element, wanted: &str) -> String {
    build::free_id(wanted, |id| cib.all().any(|element| element.id() == id))
}
