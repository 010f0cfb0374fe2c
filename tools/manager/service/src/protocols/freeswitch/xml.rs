//! Finds the tags in FreeSWITCH's settings. An XML library would refuse many files that the server
//! accepts, such as those with a bare `&` or with `--` in a comment.

/// An opening or closing tag outside of comments.
#[derive(Debug, Clone, Copy)]
pub(super) struct Tag<'a> {
    /// The offsets of the `<`, and after the `>`.
    pub(super) start: usize,
    pub(super) end: usize,
    inner: &'a str,
}

impl<'a> Tag<'a> {
    /// The name of a closing tag begins with a slash.
    pub(super) fn is(&self, name: &str) -> bool {
        let own = self.inner.split_ascii_whitespace().next();
        own.is_some_and(|own| own.eq_ignore_ascii_case(name))
    }

    pub(super) fn attribute(&self, name: &str) -> Option<&'a str> {
        let mut rest = self.inner;
        loop {
            let (before, after) = rest.split_once('=')?;
            let after = after.trim_start();
            let quote = after.chars().next().filter(|c| "\"'".contains(*c))?;
            let (value, following) = after[1..].split_once(quote)?;
            if before.split_ascii_whitespace().next_back() == Some(name) {
                return Some(value);
            }
            rest = following;
        }
    }

    /// Returns the value, if this tag sets that global variable in any way.
    pub(super) fn variable(&self, name: &str) -> Option<&'a str> {
        let (own, value) = self.attribute("data")?.split_once('=')?;
        (self.is("X-PRE-PROCESS") && own.trim() == name).then_some(value.trim())
    }
}

pub(super) fn tags(text: &str) -> Vec<Tag<'_>> {
    let (mut tags, mut at) = (Vec::new(), 0);
    while let Some(start) = text[at..].find('<').map(|found| at + found) {
        let rest = &text[start..];
        let skipped = [("<!--", "-->"), ("<![CDATA[", "]]>")];
        let skipped = skipped.iter().find(|(open, _)| rest.starts_with(open));
        let length = match skipped {
            Some((_, close)) => rest.find(close).map(|found| found + close.len()),
            None => tag_length(rest),
        };
        let Some(length) = length else { break };
        at = start + length;
        tags.extend(skipped.is_none().then(|| Tag {
            start,
            end: at,
            inner: &rest[1..length - 1],
        }));
    }
    tags
}

fn tag_length(text: &str) -> Option<usize> {
    let mut quote = None;
    let is_end = |byte| {
        match (quote, byte) {
            (None, b'"' | b'\'') => quote = Some(byte),
            (Some(open), _) if open == byte => quote = None,
            _ => {}
        }
        quote.is_none() && byte == b'>'
    };
    text.bytes().position(is_end).map(|last| last + 1)
}

/// Returns each element of that name, from its opening tag to its closing one.
pub(super) fn elements<'t, 'a>(tags: &'t [Tag<'a>], name: &str) -> Vec<&'t [Tag<'a>]> {
    let close = format!("/{name}");
    let pieces = tags.split_inclusive(|tag| tag.is(&close));
    let closed = pieces.filter(|piece| piece[piece.len() - 1].is(&close));
    let element =
        |piece: &'t [Tag<'a>]| Some(&piece[piece.iter().rposition(|tag| tag.is(name))?..]);
    closed.filter_map(element).collect()
}

/// Returns the last value of a parameter, which is the one that the server uses.
pub(super) fn param<'a>(tags: &[Tag<'a>], name: &str) -> Option<&'a str> {
    let is_named = |tag: &&Tag<'a>| tag.is("param") && tag.attribute("name") == Some(name);
    let value = tags.iter().rfind(is_named)?.attribute("value");
    value.filter(|value| !value.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_real_tags_count_and_any_text_has_an_end() {
        let text = "<a><!-- it's -- <param name='x' value='0'/> -->é<![CDATA[<a>']]>\n\
                    <param value = 'a>b&\"' name=\"x\"/></a><a><param name='x' value='2'/>";
        let found = tags(text);
        let [element] = elements(&found, "a")[..] else {
            panic!("{found:?}")
        };
        assert_eq!(param(element, "x"), Some("a>b&\""));
        assert_eq!(param(&found, "x"), Some("2"));
        for (at, _) in text.char_indices() {
            for piece in [&text[..at], &text[at..]] {
                assert_eq!(param(&tags(piece), "y"), None);
            }
        }
    }
}
