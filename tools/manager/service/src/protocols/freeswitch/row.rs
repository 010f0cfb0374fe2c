//! Reads and edits one stored leg: the XML in a row of FreeSWITCH's table `recovery`.

use std::ops::Range;

/// A channel flag, with its number in `switch_types.h` of 1.10.12 to 1.11.2.
#[derive(Debug, Clone, Copy)]
pub(super) enum Flag {
    Answered = 1,
    BridgeOriginator = 4,
    UuidBridgeOriginator = 5,
    /// The audio bypasses the server.
    ProxyMode = 17,
    Video = 26,
    /// The server forwards the audio without decoding it.
    ProxyMedia = 32,
    Trackable = 89,
    Dtls = 112,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Row {
    pub(super) id: String,
    pub(super) xml: String,
}

impl Row {
    /// Returns the place of the text of the first such element. The variables precede the call flow.
    fn element(&self, name: &str) -> Option<Range<usize>> {
        let open = format!("<{name}>");
        let start = self.xml.find(&open)? + open.len();
        let end = start + self.xml[start..].find('<')?;
        self.xml[end..]
            .starts_with(&format!("</{name}>"))
            .then_some(start..end)
    }

    /// Returns a channel variable.
    pub(super) fn get(&self, name: &str) -> Option<String> {
        let place = self.element(name).filter(|place| !place.is_empty())?;
        Some(decode(&self.xml[place]))
    }

    pub(super) fn is_true(&self, name: &str) -> bool {
        self.get(name).is_some_and(|value| value == "true")
    }

    pub(super) fn set(&mut self, name: &str, value: &str) {
        let value = crate::percent_encoded(value);
        if let Some(place) = self.element(name) {
            self.xml.replace_range(place, &value);
        } else if let Some(end) = self.xml.rfind("</variables>") {
            self.xml
                .insert_str(end, &format!("<{name}>{value}</{name}>\n"));
        }
    }

    pub(super) fn remove(&mut self, name: &str) {
        if let Some(Range { start, end }) = self.element(name) {
            let tag_bytes = name.len() + "<>".len();
            self.xml
                .replace_range(start - tag_bytes..=end + tag_bytes, "");
        }
    }

    pub(super) fn is_inbound(&self) -> bool {
        self.get("direction").is_some_and(|way| way == "inbound")
    }

    pub(super) fn has(&self, flag: Flag) -> bool {
        let (flags, key) = (self.get("flags"), format!("{}=", flag as u8));
        flags.is_some_and(|flags| flags.split(';').any(|set| set.starts_with(&key)))
    }

    pub(super) fn set_flag(&mut self, flag: Flag, is_set: bool) {
        if let Some(place) = self.element("flags") {
            let (key, own) = (format!("{}=", flag as u8), format!("{}=1", flag as u8));
            let flags = self.xml[place.clone()].split(';');
            let others = flags.filter(|set| !set.starts_with(&key));
            let flags = Vec::from_iter(others.chain(is_set.then_some(own.as_str()))).join(";");
            self.xml.replace_range(place, &flags);
        }
    }
}

/// Undoes the server's percent-encoding.
pub(super) fn decode(text: &str) -> String {
    percent_encoding::percent_decode_str(text)
        .decode_utf8_lossy()
        .into_owned()
}
