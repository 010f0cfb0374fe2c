//! Reads the properties of units over D-Bus, with the values that `systemctl show` would print.

use zbus::{Connection, Variant};

use super::bus::SYSTEMD;
use super::{Properties, Property};

/// The properties in the interface of the unit's type. A target, for example, lacks them.
const OF_TYPE: [&str; 4] = [
    "ControlGroup",
    "ExecStart",
    "ExecStartPre",
    "WorkingDirectory",
];
const MISSING: [&str; 2] = [
    "org.freedesktop.DBus.Error.UnknownProperty",
    "org.freedesktop.DBus.Error.UnknownInterface",
];

pub(super) async fn show(
    connection: &Connection,
    names: &[Property],
    units: &[&str],
) -> zbus::Result<Vec<Properties>> {
    let mut blocks = Vec::new();
    for unit in units {
        let (path, mut block) = (object_path(unit), String::new());
        for name in names {
            let name = &*format!("{name:?}");
            let (properties, wanted) = (
                "org.freedesktop.DBus.Properties",
                (interface(unit, name), name),
            );
            let call = connection.call_method(
                Some(SYSTEMD),
                path.as_str(),
                Some(properties),
                "Get",
                &wanted,
            );
            let body = match call.await {
                Err(zbus::Error::MethodError(error, ..))
                    if OF_TYPE.contains(&name) && MISSING.contains(&error.as_str()) =>
                {
                    continue;
                }
                reply => reply?.body(),
            };
            block += &lines(name, &body.deserialize()?);
        }
        blocks.push(Properties::parse(&block));
    }
    Ok(blocks)
}

/// systemd loads a unit when this path is used.
fn object_path(unit: &str) -> String {
    let escape = |byte: u8| match byte {
        b'a'..=b'z' | b'A'..=b'Z' => char::from(byte).to_string(),
        _ => format!("_{byte:02x}"),
    };
    format!(
        "/org/freedesktop/systemd1/unit/{}",
        String::from_iter(unit.bytes().map(escape))
    )
}

fn interface(unit: &str, property: &str) -> String {
    let suffix = unit
        .rsplit('.')
        .next()
        .filter(|_| OF_TYPE.contains(&property));
    match suffix.and_then(|suffix| suffix.split_at_checked(1)) {
        Some((first, rest)) => format!("{SYSTEMD}.{}{rest}", first.to_uppercase()),
        None => format!("{SYSTEMD}.Unit"),
    }
}

fn lines(name: &str, value: &Variant<'_>) -> String {
    let line = |value| format!("{name}={}\n", text(value));
    match value {
        Variant::Array(commands) if name.starts_with("Exec") => commands.iter().map(line).collect(),
        _ => line(value),
    }
}

fn text(value: &Variant<'_>) -> String {
    match value {
        Variant::Str(text) => text.replace('\n', " "),
        Variant::U8(byte) => format!("{byte:02x}"),
        Variant::Bool(is_set) => if *is_set { "yes" } else { "no" }.to_owned(),
        Variant::Array(items) => {
            let is_id = matches!(items.iter().next(), Some(Variant::U8(_)));
            Vec::from_iter(items.iter().map(text)).join(if is_id { "" } else { " " })
        }
        Variant::Structure(command) => {
            let fields = ["path", "argv[]", "ignore_errors"]
                .iter()
                .zip(command.fields());
            let fields = fields.map(|(key, value)| format!("{key}={}", text(value)));
            format!("{{ {} }}", Vec::from_iter(fields).join(" ; "))
        }
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_look_like_those_of_systemctl() {
        assert_eq!(
            lines("InvocationID", &vec![1_u8, 0xab].into()),
            "InvocationID=01ab\n"
        );
        assert_eq!(lines("BoundBy", &vec!["a", "b"].into()), "BoundBy=a b\n");
        let commands = vec![("/bin/a", vec!["a", "-f"], false, 7_u64); 2];
        let line = "ExecStart={ path=/bin/a ; argv[]=a -f ; ignore_errors=no }\n";
        assert_eq!(lines("ExecStart", &commands.into()), line.repeat(2));
    }

    #[test]
    fn a_property_is_asked_at_its_object_and_interface() {
        assert!(object_path("a@1-b.socket").ends_with("/unit/a_40_31_2db_2esocket"));
        assert!(interface("a.b.socket", "ControlGroup").ends_with("1.Socket"));
        assert!(interface("a.socket", "Id").ends_with("1.Unit"));
    }
}
