//! An XML tree that can be edited, for Pacemaker's configuration. That has no text nodes.

use std::fmt;

use roxmltree::Node;

/// The tag of a comment, whose only attribute is its text.
pub(crate) const COMMENT: &str = "!--";

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Element {
    pub tag: String,
    attributes: Vec<(String, String)>,
    pub children: Vec<Self>,
}

impl Element {
    pub fn new(tag: &str, attributes: &[(&str, &str)]) -> Self {
        let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        Self {
            tag: tag.to_owned(),
            attributes: attributes.iter().map(owned).collect(),
            children: Vec::new(),
        }
    }

    pub fn with(mut self, children: impl IntoIterator<Item = Self>) -> Self {
        self.children.extend(children);
        self
    }

    pub fn parse(text: &str) -> Result<Self, String> {
        Ok(Self::of(repl_base::xml::parse(text)?.root_element()))
    }

    fn of(node: Node<'_, '_>) -> Self {
        if node.is_comment() {
            return Self::new(COMMENT, &[("", node.text().unwrap_or_default())]);
        }
        let attributes = Vec::from_iter(node.attributes().map(|a| (a.name(), a.value())));
        let children = node.children().filter(|c| c.is_element() || c.is_comment());
        Self::new(node.tag_name().name(), &attributes).with(children.map(Self::of))
    }

    /// Returns an attribute's value, which is empty if the attribute is missing.
    pub fn get(&self, name: &str) -> &str {
        let found = self.attributes.iter().find(|(key, _)| key == name);
        found.map_or("", |(_, value)| value)
    }

    pub fn set(&mut self, name: &str, value: &str) {
        match self.attributes.iter_mut().find(|(key, _)| key == name) {
            Some((_, old)) => value.clone_into(old),
            None => self.attributes.push((name.to_owned(), value.to_owned())),
        }
    }

    pub fn id(&self) -> &str {
        self.get("id")
    }

    /// Returns this element and all below it, in the order of the document.
    pub fn all(&self) -> Box<dyn Iterator<Item = &Self> + '_> {
        let below = self.children.iter().flat_map(Self::all);
        Box::new(std::iter::once(self).chain(below))
    }

    /// Whether any attribute of this element, or of one below it, has this value.
    pub fn has_value(&self, value: &str) -> bool {
        let mut attributes = self.all().flat_map(|element| &element.attributes);
        attributes.any(|(_, own)| own == value)
    }

    /// Returns the children of the first element with this tag.
    pub fn section(&self, tag: &str) -> &[Self] {
        let section = self.all().find(|element| element.tag == tag);
        section.map_or(&[], |section| &section.children)
    }

    /// Calls `change` for this element and for all below it.
    pub fn change_all(&mut self, change: &mut dyn FnMut(&mut Self)) {
        change(self);
        for child in &mut self.children {
            child.change_all(change);
        }
    }

    /// Appends `child` to the elements with this tag, unless its id is already there.
    pub fn append(&mut self, tag: &str, child: &Self) {
        self.change_all(&mut |element| {
            if element.tag == tag && element.children.iter().all(|c| c.id() != child.id()) {
                element.children.push(child.clone());
            }
        });
    }

    /// Removes the elements below this one that `is_gone` selects.
    pub fn remove(&mut self, is_gone: &dyn Fn(&Self) -> bool) {
        self.change_all(&mut |element| element.children.retain(|child| !is_gone(child)));
    }
}

impl fmt::Display for Element {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.tag == COMMENT {
            return writeln!(f, "<!--{}-->", self.get(""));
        }
        write!(f, "<{}", self.tag)?;
        for (name, value) in &self.attributes {
            write!(f, " {name}=\"")?;
            for c in value.chars() {
                match c {
                    '&' | '<' | '>' | '"' | '\n' | '\r' | '\t' => write!(f, "&#{};", u32::from(c))?,
                    _ => write!(f, "{c}")?,
                }
            }
            f.write_str("\"")?;
        }
        if self.children.is_empty() {
            return f.write_str("/>\n");
        }
        f.write_str(">\n")?;
        self.children.iter().try_for_each(|child| child.fmt(f))?;
        writeln!(f, "</{}>", self.tag)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    #[test]
    fn a_value_survives_printing_with_all_its_special_characters() {
        let element = Element::new("nvpair", &[("value", "a&<>\"'\n\r\tb")]);
        assert_eq!(Element::parse(&element.to_string()).unwrap(), element);
    }

    #[test]
    fn an_id_is_appended_once_and_an_attribute_is_set_once() {
        let mut tree = Element::parse(r#"<a><b><c id="1"/></b></a>"#).unwrap();
        for id in ["2", "1", "2"] {
            let mut child = Element::new("c", &[("id", "old")]);
            child.set("id", id);
            tree.append("b", &child);
        }
        assert_eq!(
            tree,
            Element::parse(r#"<a><b><c id="1"/><c id="2"/></b></a>"#).unwrap()
        );
    }
}
