//! Parses XML within a limit of nesting, because the parser and its users recurse.

use roxmltree::Document;

/// libxml2, which Pacemaker uses, accepts no more.
const DEPTH_MAX: usize = 256;

pub fn parse(text: &str) -> Result<Document<'_>, String> {
    let mut depth = 0_usize;
    // A `<` in a value or a text is escaped, so each one begins a tag, except in a comment.
    for piece in text.split('<').skip(1) {
        match piece.as_bytes().first() {
            Some(b'/') => depth = depth.saturating_sub(1),
            Some(b'!' | b'?') => {}
            _ => depth += usize::from(!piece.trim_end().ends_with("/>")),
        }
        if depth > DEPTH_MAX {
            return Err(format!("its elements are nested over {DEPTH_MAX} deep"));
        }
    }
    Document::parse(text).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_depth_is_limited() {
        let nested = |depth| "<a>".repeat(depth) + &"</a>".repeat(depth);
        parse(&format!(
            "<a>{}</a>",
            "<b x='>'/> <c>d</c><!-- e -->".repeat(1000)
        ))
        .unwrap();
        parse(&nested(30)).unwrap();
        assert!(parse(&nested(100_000)).unwrap_err().contains("nested"));
    }
}
