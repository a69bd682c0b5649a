//! Error types for failures that a person reads and no caller branches on.

/// Defines an error type that carries a message. The type says what kind of failure it is, so that one kind cannot be
/// returned for another by accident. It converts from text, and dereferences to its message.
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
    /// A setting, or a file that a setting names, is invalid. The message names the setting and says what to change.
    pub struct ConfigError
}
