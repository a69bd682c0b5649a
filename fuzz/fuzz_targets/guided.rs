//! The libFuzzer entry point. `THALWEG_FUZZ_TARGET` selects one of `fuzz::TARGETS`.
#![no_main]

use std::sync::LazyLock;

static TARGET: LazyLock<fuzz::Target> = LazyLock::new(|| {
    let name = std::env::var("THALWEG_FUZZ_TARGET").unwrap_or_default();
    fuzz::find_target(&name)
        .unwrap_or_else(|| panic!("THALWEG_FUZZ_TARGET is `{name}`, which is not a known target"))
});

libfuzzer_sys::fuzz_target!(|data: &[u8]| TARGET(data));
