//! The captured frames of `tests/data/wire`, whose README describes the file format.

const CLIENTS: [(&str, &str); 3] = [
    ("go-2.1.2", include_str!("../data/wire/go-2.1.2.frames")),
    ("java-4.9.8", include_str!("../data/wire/java-4.9.8.frames")),
    ("java-5.5.0", include_str!("../data/wire/java-5.5.0.frames")),
];

/// Returns every frame with its name, which has the form `CLIENT/FRAME`.
pub(crate) fn frames() -> impl Iterator<Item = (String, Vec<u8>)> {
    CLIENTS.into_iter().flat_map(|(client, file)| {
        file.lines().map(move |line| {
            let (name, encoded) = line.split_once(' ').unwrap();
            (format!("{client}/{name}"), percent_decode(encoded))
        })
    })
}

/// Returns the frame with this name.
pub(crate) fn frame(name: &str) -> Vec<u8> {
    frames().find(|(found, _)| found == name).unwrap_or_else(|| panic!("no captured frame {name}")).1
}

fn percent_decode(text: &str) -> Vec<u8> {
    let mut parts = text.split('%');
    let mut bytes = parts.next().unwrap().as_bytes().to_vec();
    for part in parts {
        let (hex, literal) = part.split_at(2);
        bytes.push(u8::from_str_radix(hex, 16).unwrap());
        bytes.extend_from_slice(literal.as_bytes());
    }
    bytes
}
