//! Has the linker put the code that a serving node runs side by side; `link/record.sh` says why.

use std::env::var;

fn main() {
    println!("cargo:rerun-if-changed=link/common.ld");
    let is = |name: &str, value: &str| var(name).is_ok_and(|found| found == value);
    // GNU ld and lld take the script. Other linkers, such as mold and Zig's, may not.
    let chooses_linker =
        var("RUSTC_LINKER").is_ok() || var("CARGO_ENCODED_RUSTFLAGS").is_ok_and(|flags| flags.contains("link"));
    // Only a release is worth the seconds that the list adds to linking.
    let is_release = is("PROFILE", "release") && !is("OPT_LEVEL", "0");
    if is_release && is("CARGO_CFG_TARGET_OS", "linux") && !chooses_linker {
        println!("cargo:rustc-link-arg-bins=-T{}/link/common.ld", env!("CARGO_MANIFEST_DIR"));
    }
}
