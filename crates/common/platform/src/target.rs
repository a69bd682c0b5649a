//! The system that this executable was compiled for.

use std::env::consts::{ARCH, OS};

/// Whether the features that need Linux are available. Use it to reject a setting that cannot work elsewhere.
pub const IS_LINUX: bool = cfg!(target_os = "linux");

/// The C library, on systems that have a choice of them.
const C_LIBRARY: Option<&str> = if cfg!(target_env = "gnu") {
    Some("gnu")
} else if cfg!(target_env = "musl") {
    Some("musl")
} else {
    None
};

/// Returns a name such as `x86_64-linux-gnu` or `aarch64-macos`.
#[must_use]
pub fn target_name() -> String {
    format_target(ARCH, OS, C_LIBRARY)
}

fn format_target(architecture: &str, system: &str, c_library: Option<&str>) -> String {
    match c_library {
        Some(c_library) => format!("{architecture}-{system}-{c_library}"),
        None => format!("{architecture}-{system}"),
    }
}

#[cfg(test)]
mod tests {
    use super::{IS_LINUX, format_target, target_name};

    #[test]
    fn target_names_a_c_library_only_where_there_is_a_choice() {
        assert_eq!(format_target("aarch64", "macos", None), "aarch64-macos");
        assert_eq!(
            format_target("x86_64", "linux", Some("musl")),
            "x86_64-linux-musl"
        );
        assert_eq!(target_name().split('-').count() == 3, IS_LINUX);
    }
}
