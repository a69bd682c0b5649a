//! Error types that carry only a message, for failures that are shown to a person and that no caller needs to match on.

/// Defines an error type that wraps a message. Each kind of failure gets its own type, so that the compiler rejects
/// returning the wrong kind by accident. The generated type converts from a string and dereferences to its message.
#[macro_export]
macro_rules! message_error {
    ($(#[$attribute:meta])* $visibility:vis struct $name:ident) => {
        $(#[$attribute])*
        #[derive(Clone, Debug, PartialEq, Eq)]
        $visibility struct $name(String);

        impl ::std::error::Error for $name {}

        impl ::std::fmt::Display for $name {
            fn fmt(&self, f: &mut ::std::fmt::Formatter<'_>) -> ::std::fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl ::std::ops::Deref for $name {
            type Target = str;

            fn deref(&self) -> &str {
                &self.0
            }
        }

        impl From<String> for $name {
            fn from(message: String) -> Self {
                Self(message)
            }
        }

        impl From<&str> for $name {
            fn from(message: &str) -> Self {
                Self(message.to_owned())
            }
        }

        impl From<$name> for String {
            fn from(error: $name) -> Self {
                error.0
            }
        }

        impl From<$name> for ::std::borrow::Cow<'static, str> {
            fn from(error: $name) -> Self {
                Self::Owned(error.0)
            }
        }
    };
}

message_error! {
    /// An invalid setting, or an invalid file referenced by a setting. The message names the setting and says what to
    /// change.
    pub struct ConfigError
}
