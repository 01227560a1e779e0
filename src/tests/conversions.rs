//! Tests that the product avoids the libraries' defaults that it has replaced.

use std::fs;

use raftgate_testing::files_below;

#[test]
fn header_values_and_tls_providers_have_one_source() {
    let mut checked = 0;
    for path in files_below("src") {
        let name = path.to_string_lossy();
        if !name.ends_with(".rs") || name.contains("tests") || name.ends_with("key_exchange.rs") {
            continue;
        }
        let source = fs::read_to_string(&path).unwrap();
        let product = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
        for (call, better) in [
            ("HeaderValue::from_str", "header_value"),
            ("HeaderValue::try_from", "header_value"),
            ("default_provider", "KeyExchange::provider"),
        ] {
            assert!(!product.contains(call), "{name}: use {better} for {call}");
        }
        checked += 1;
    }
    assert!(checked > 500, "{checked} files");
}
