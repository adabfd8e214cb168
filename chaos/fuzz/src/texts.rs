//! Fuzzes the text formats of flags, files and queries: resources, attributes, quantities,
//! durations, roles and IDs. Parsed values must round-trip.

use caprock_model::{Quantities, Resources, attribute, role, time, validate};

/// Parses the input in each text format.
pub fn run(input: &[u8]) {
    let Ok(text) = std::str::from_utf8(input) else {
        return;
    };
    resources(text);
    // These have no round trip, so only check that they terminate without a panic.
    let _ = attribute::parse(text);
    let _ = Quantities::parse(text);
    let _ = caprock_model::units::parse_bytes(text);
    let _ = role::validate(text);
    let _ = validate::id(text);
    if let Ok(duration) = caprock_model::parse_duration(text) {
        let written = time::format_duration(duration);
        let again = caprock_model::parse_duration(&written);
        assert!(
            again.is_ok(),
            "{text} is written as {written}, which is none"
        );
    }
}

fn resources(text: &str) {
    let Ok(resources) = Resources::parse(text, "*") else {
        return;
    };
    let again = Resources::from_protos(&resources.to_protos());
    assert_eq!(again.as_ref(), Ok(&resources), "{text}");
    assert_eq!(
        resources.checked_sub(&resources),
        Some(Resources::new()),
        "{text}"
    );
}

/// Returns valid texts.
pub fn seeds() -> Vec<Vec<u8>> {
    [
        "cpus:4;mem:8192;disk:10240;ports:[31000-32000]",
        "cpus(eng):0.5;mem(eng/ops):64.125;gpus:2;disks:{sda,sdb};ports(*):[1-2,5-9,7-30]",
        r#"[{"name":"cpus","type":"SCALAR","scalar":{"value":2}},
            {"name":"disk","type":"SCALAR","scalar":{"value":5},
             "reservations":[{"type":"STATIC","role":"eng"}],
             "disk":{"persistence":{"id":"v"},"volume":{"container_path":"p","mode":"RW"}}}]"#,
        "rack:r1;zone:{a,b};level:7.5;ids:[1-5]",
        "cpus:1;mem:32",
        "200ms",
        "1.5hrs",
        "eng/ops/night",
    ]
    .map(|text| text.as_bytes().to_vec())
    .to_vec()
}
