//! Tests the text form of times.

use crate::Timestamp;

#[test]
fn a_time_has_a_fixed_number_of_digits() {
    for (millis, seconds, precise) in [
        (0, "1970-01-01T00:00:00Z", "1970-01-01T00:00:00.000Z"),
        (
            1_709_164_800_990,
            "2024-02-29T00:00:00Z",
            "2024-02-29T00:00:00.990Z",
        ),
        (u64::MAX, "9999-12-31T23:59:59Z", "9999-12-31T23:59:59.000Z"),
    ] {
        assert_eq!(Timestamp(millis).rfc3339(), seconds);
        assert_eq!(Timestamp(millis).rfc3339_millis(), precise);
    }
    assert_eq!(
        Timestamp::parse("1970-01-01T01:00:02+01:00"),
        Some(Timestamp(2000))
    );
    assert_eq!(Timestamp::parse("1969-12-31T23:59:59Z"), None);
}
