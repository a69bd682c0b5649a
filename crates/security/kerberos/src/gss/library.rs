//! Loads MIT Kerberos, and declares the parts of its C interface that this crate uses.
//!
//! The declarations follow RFC 2744 and MIT's `gssapi_ext.h` and `krb5.h`. The `.2` in the library's name is its ABI
//! version. The library is never unloaded, so its function pointers stay valid.

use crate::error::KerberosError;
use std::ffi::{CStr, c_char, c_int, c_void};
use std::sync::OnceLock;

const LIBRARY_NAME: &CStr = c"libgssapi_krb5.so.2";

/// An opaque pointer: a name, credential, security context, library context or ticket cache. Null means none.
pub(super) type Handle = *mut c_void;

/// `gss_buffer_desc`.
#[repr(C)]
pub(super) struct Buffer {
    pub(super) length: usize,
    pub(super) value: *const u8,
}

/// `gss_OID_desc`.
#[repr(C)]
pub(super) struct Oid {
    pub(super) length: u32,
    pub(super) elements: *const u8,
}

/// `gss_OID_set_desc` or `gss_key_value_set_desc`, which differ in the type of their count.
#[repr(C)]
pub(super) struct Set<Count, Element> {
    pub(super) count: Count,
    pub(super) elements: *const Element,
}

/// `gss_key_value_element_desc`.
#[repr(C)]
pub(super) struct KeyValue {
    pub(super) key: *const c_char,
    pub(super) value: *const c_char,
}

/// Declares [`Library`], with one function pointer for each C function.
macro_rules! functions {
    ($(fn $name:ident($($argument:ident: $type:ty),* $(,)?) $(-> $result:ty)?;)*) => {
        /// The functions of the loaded library.
        pub(super) struct Library {
            $(pub(super) $name: unsafe extern "C" fn($($argument: $type),*) $(-> $result)?,)*
        }

        impl Library {
            /// Looks up all functions.
            ///
            /// # Safety
            /// `handle` must come from `dlopen` of [`LIBRARY_NAME`], and must never be closed.
            unsafe fn resolve(handle: Handle) -> Result<Library, LoadError> {
                Ok(Library {
                    // SAFETY: the name ends in NUL, and the symbol is a function with the declared signature.
                    $($name: unsafe {
                        let symbol = libc::dlsym(handle, concat!(stringify!($name), "\0").as_ptr().cast());
                        if symbol.is_null() {
                            return Err(LoadError::MissingFunction(stringify!($name)));
                        }
                        std::mem::transmute::<Handle, unsafe extern "C" fn($($type),*) $(-> $result)?>(symbol)
                    },)*
                })
            }
        }
    };
}

functions! {
    fn gss_import_name(minor: *mut u32, text: *const Buffer, name_type: *const Oid, name: *mut Handle) -> u32;
    fn gss_display_name(minor: *mut u32, name: Handle, text: *mut Buffer, name_type: *mut *const Oid) -> u32;
    fn gss_release_name(minor: *mut u32, name: *mut Handle) -> u32;
    fn gss_acquire_cred_from(
        minor: *mut u32, name: Handle, requested_seconds: u32, mechanisms: *const Set<usize, Oid>, usage: c_int,
        store: *const Set<u32, KeyValue>, credential: *mut Handle, actual_mechanisms: *mut Handle, seconds: *mut u32,
    ) -> u32;
    fn gss_release_cred(minor: *mut u32, credential: *mut Handle) -> u32;
    fn gss_init_sec_context(
        minor: *mut u32, credential: Handle, context: *mut Handle, target: Handle, mechanism: *const Oid,
        requested_flags: u32, requested_seconds: u32, channel_bindings: Handle, input: *const Buffer,
        actual_mechanism: *mut *const Oid, output: *mut Buffer, flags: *mut u32, seconds: *mut u32,
    ) -> u32;
    fn gss_accept_sec_context(
        minor: *mut u32, context: *mut Handle, credential: Handle, input: *const Buffer, channel_bindings: Handle,
        client: *mut Handle, mechanism: *mut *const Oid, output: *mut Buffer, flags: *mut u32, seconds: *mut u32,
        delegated_credential: *mut Handle,
    ) -> u32;
    fn gss_delete_sec_context(minor: *mut u32, context: *mut Handle, output: *mut Buffer) -> u32;
    fn gss_wrap(
        minor: *mut u32, context: Handle, encrypt: c_int, quality: u32, input: *const Buffer,
        is_encrypted: *mut c_int, output: *mut Buffer,
    ) -> u32;
    fn gss_unwrap(
        minor: *mut u32, context: Handle, input: *const Buffer, output: *mut Buffer, is_encrypted: *mut c_int,
        quality: *mut u32,
    ) -> u32;
    fn gss_display_status(
        minor: *mut u32, status: u32, status_type: c_int, mechanism: *const Oid, position: *mut u32, text: *mut Buffer,
    ) -> u32;
    fn gss_release_buffer(minor: *mut u32, buffer: *mut Buffer) -> u32;
    // The remaining functions are in libkrb5, which `dlsym` searches because the library depends on it.
    fn krb5_init_context(context: *mut Handle) -> i32;
    fn krb5_free_context(context: Handle);
    fn krb5_get_default_realm(context: Handle, realm: *mut *mut c_char) -> i32;
    fn krb5_free_default_realm(context: Handle, realm: *mut c_char);
    fn krb5_cc_resolve(context: Handle, name: *const c_char, cache: *mut Handle) -> i32;
    fn krb5_cc_destroy(context: Handle, cache: Handle) -> i32;
}

/// The reason why the library cannot be loaded.
#[derive(Debug, thiserror::Error)]
enum LoadError {
    /// `dlopen` has failed with this message from `dlerror`.
    #[error("{0}")]
    Open(String),
    #[error("it has no function {0}")]
    MissingFunction(&'static str),
}

/// Returns the library, and loads it on first use. A failure is not cached, so the library can be installed later.
pub(super) fn library() -> Result<&'static Library, KerberosError> {
    static LIBRARY: OnceLock<Library> = OnceLock::new();
    if let Some(library) = LIBRARY.get() {
        return Ok(library);
    }

    if !platform::IS_LINUX {
        return Err(KerberosError::permanent(
            "GSSAPI (Kerberos) is available only on Linux. Use another SASL mechanism, or run this command in a \
             Linux container",
        ));
    }

    if cfg!(target_feature = "crt-static") {
        return Err(KerberosError::permanent(
            "GSSAPI (Kerberos) is not available in this statically linked executable, which cannot load MIT Kerberos. \
             Use a release package, or build for a glibc target",
        ));
    }

    let loaded = open().map_err(|reason| {
        KerberosError::permanent(format!(
            "GSSAPI (Kerberos) needs MIT Kerberos, which failed to load: {reason}. Install the package libgssapi-krb5-2 \
             (Debian, Ubuntu) or krb5-libs (RHEL, Fedora)"
        ))
    })?;
    Ok(LIBRARY.get_or_init(|| loaded))
}

fn open() -> Result<Library, LoadError> {
    // SAFETY: the name ends in NUL, and the library's initializers have no preconditions.
    let handle = unsafe { libc::dlopen(LIBRARY_NAME.as_ptr(), libc::RTLD_NOW | libc::RTLD_LOCAL) };
    if handle.is_null() {
        // SAFETY: after a failed `dlopen`, `dlerror` returns a string that is valid until this thread's next such call.
        let reason = unsafe { CStr::from_ptr(libc::dlerror()) };
        return Err(LoadError::Open(reason.to_string_lossy().into_owned()));
    }

    // SAFETY: the handle is from `dlopen` above, and nothing closes it.
    unsafe { Library::resolve(handle) }
}
