//! Takes `[service]` out of the text of a config file, and keeps all other lines as they are.

/// The tables that describe the service. `[failover]` has its time-outs.
const TABLES: [&str; 2] = ["service", "failover"];

/// The text of a config file in two parts.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Parts {
    /// The tables that describe the service. Empty if there are none.
    pub section: String,
    /// All other lines.
    pub rest: String,
}

impl Parts {
    /// Splits a config. Returns `None` if the service is not written below a table header.
    #[must_use]
    pub fn of(text: &str) -> Option<Self> {
        let parse = |text: &str| text.parse::<toml::Table>().ok();
        let has_service = |table: &toml::Table| TABLES.iter().any(|key| table.contains_key(*key));
        let (mut parts, mut is_inside) = (Self::default(), false);
        // Comments belong to the line that follows them.
        let mut pending = String::new();
        for line in text.split_inclusive('\n') {
            pending += line;
            match line.trim().chars().next() {
                None | Some('#') => continue,
                Some('[') => is_inside = parse(line).map_or(is_inside, |t| has_service(&t)),
                Some(_) => {}
            }
            match is_inside {
                true => parts.section += &pending,
                false => parts.rest += &pending,
            }
            pending.clear();
        }
        parts.rest += &pending;
        parts.section = parts.section.trim_start().to_owned();
        (!has_service(&parse(&parts.rest)?) && parse(&parts.text()) == parse(text)).then_some(parts)
    }

    /// Returns the whole config, with the section at its end.
    #[must_use]
    pub fn text(&self) -> String {
        if self.section.is_empty() {
            return self.rest.clone();
        }
        let end = if self.rest.contains("\r\n") {
            "\r\n"
        } else {
            "\n"
        };
        let section = Vec::from_iter(self.section.lines()).join(end);
        format!("{}{end}{end}{section}{end}", self.rest.trim_end())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_section_leaves_with_its_comments_and_subtables() {
        let section =
            "# ours\n[ service ] # x\nunits = [\n\"a\",\n]\n[service.mount]\nd = \"/d\"\n";
        let rest = "# theirs\n[[web.service]]\nname = \"x\"\n";
        let parts = Parts::of(&format!("a = 1\n{section}{rest}")).unwrap();
        assert_eq!(parts.section, section);
        assert_eq!(parts.rest, format!("a = 1\n{rest}"));
        assert_eq!(Parts::of("service = { units = [] }\n"), None);
    }

    #[test]
    fn adding_and_removing_the_section_keeps_the_file_and_its_line_ends() {
        let mut parts = Parts::of("a = 1\r\n").unwrap();
        parts.section = "[service]\nb = 2".to_owned();
        assert_eq!(parts.text(), "a = 1\r\n\r\n[service]\r\nb = 2\r\n");
        assert_eq!(Parts::of(&parts.text()).unwrap().rest, "a = 1\r\n");
    }
}
