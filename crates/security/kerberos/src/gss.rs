//! Safe wrappers of the GSS-API (RFC 2744). This module and its submodule contain all unsafe code of the crate.
//!
//! The unsafe blocks rely on these rules:
//!
//! - Each wrapper owns one handle, which is null or valid, and releases it once. Releasing a null handle is harmless.
//! - The library keeps no pointer to its inputs, except to the static OIDs. Only `gss_unwrap` may write to one.
//! - An output that RFC 2744 marks as optional may be null.
//! - Handles may move between threads. The library locks a credential internally, but not a context.
//! - The details of an error are stored per thread, so they are fetched directly after the failed call.
#![expect(
    unsafe_code,
    reason = "the crates that wrap the GSS-API need libclang and link the library at build time"
)]

mod library;

use crate::error::KerberosError;
use auth::{AcceptedTicket, AuthError, SecurityContext, TicketCache};
use library::{Buffer, Handle, KeyValue, Library, Oid, Set, library};
use std::ffi::{CStr, CString, c_int};
use std::fmt;
use std::ptr::{null, null_mut};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The Kerberos V5 mechanism, 1.2.840.113554.1.2.2. RFC 4752 allows no other, such as SPNEGO.
const KERBEROS_MECHANISM: &Oid = &oid(b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x02");
/// The name type of `NAME/HOST@REALM`, 1.2.840.113554.1.2.2.1.
const PRINCIPAL_NAME: &Oid = &oid(b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x02\x01");
/// The name type of `SERVICE@HOST`, 1.2.840.113554.1.2.1.4.
const HOST_BASED_SERVICE_NAME: &Oid = &oid(b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x01\x04");

const GSS_S_COMPLETE: u32 = 0;
const GSS_S_CONTINUE_NEEDED: u32 = 1;
const GSS_C_INITIATE: c_int = 1;
const GSS_C_ACCEPT: c_int = 2;
const GSS_C_GSS_CODE: c_int = 1;
const GSS_C_MECH_CODE: c_int = 2;
const GSS_C_MUTUAL_FLAG: u32 = 2;
const GSS_C_SEQUENCE_FLAG: u32 = 8;
const GSS_C_INTEG_FLAG: u32 = 32;
const GSS_C_ANON_FLAG: u32 = 64;
const GSS_C_INDEFINITE: u32 = u32::MAX;
/// No KDC of the realm responded.
const KRB5_KDC_UNREACH: i32 = -1_765_328_228;
/// The token was seen before. Kafka lets the client retry, because it then creates a new token.
const KRB5KRB_AP_ERR_REPEAT: i32 = -1_765_328_350;

const fn oid(encoded: &'static [u8]) -> Oid {
    Oid {
        length: encoded.len() as u32,
        elements: encoded.as_ptr(),
    }
}

/// Returns a descriptor of `bytes`, which must outlive the call that receives it.
fn input(bytes: &[u8]) -> Buffer {
    Buffer {
        length: bytes.len(),
        value: bytes.as_ptr(),
    }
}

fn c_string(text: &str) -> Result<CString, KerberosError> {
    CString::new(text)
        .map_err(|_| KerberosError::permanent(format!("{text:?} contains a NUL character")))
}

/// Loads the library if it is not loaded yet.
pub(crate) fn load_library() -> Result<(), KerberosError> {
    library().map(drop)
}

/// Converts a call's status to an error, unless the major status is `expected`.
fn check(
    library: &'static Library,
    expected: u32,
    major: u32,
    minor: u32,
) -> Result<(), KerberosError> {
    if major == expected {
        return Ok(());
    }

    // The minor status is the Kerberos error, which says more than the generic major status. The library may remap a
    // minor status of 0 to another number, which it then describes as "Success".
    let mut message = String::new();
    if minor != 0 {
        message = describe_status(library, minor, GSS_C_MECH_CODE);
    }
    if message.is_empty() || message == "Success" {
        message = describe_status(library, major, GSS_C_GSS_CODE);
    }

    Err(KerberosError {
        message,
        is_retriable: [KRB5_KDC_UNREACH, KRB5KRB_AP_ERR_REPEAT].contains(&minor.cast_signed()),
    })
}

/// Returns the library's text for a major or minor status.
fn describe_status(library: &'static Library, status: u32, status_type: c_int) -> String {
    let mut text = OutputBuffer::new(library);

    // SAFETY: all pointers are valid. If the call fails, `text` stays empty.
    unsafe {
        (library.gss_display_status)(
            &mut 0,
            status,
            status_type,
            KERBEROS_MECHANISM,
            &mut 0,
            &mut text.raw,
        )
    };

    String::from_utf8_lossy(text.bytes()).into_owned()
}

/// A buffer that the library allocates.
struct OutputBuffer {
    library: &'static Library,
    raw: Buffer,
}

impl OutputBuffer {
    fn new(library: &'static Library) -> OutputBuffer {
        OutputBuffer {
            library,
            raw: Buffer {
                length: 0,
                value: null(),
            },
        }
    }

    fn bytes(&self) -> &[u8] {
        if self.raw.value.is_null() {
            return &[];
        }
        // SAFETY: the library has stored `length` bytes at `value`, which stay allocated until `self` is dropped.
        unsafe { std::slice::from_raw_parts(self.raw.value, self.raw.length) }
    }
}

impl Drop for OutputBuffer {
    fn drop(&mut self) {
        // SAFETY: the buffer is empty or was allocated by the library.
        unsafe { (self.library.gss_release_buffer)(&mut 0, &mut self.raw) };
    }
}

/// A principal or service name.
struct Name {
    library: &'static Library,
    handle: Handle,
}

// SAFETY: a name belongs to no thread.
unsafe impl Send for Name {}

impl Name {
    /// Returns a name with a null handle, for the library to fill in.
    fn empty(library: &'static Library) -> Name {
        Name {
            library,
            handle: null_mut(),
        }
    }

    fn import(
        library: &'static Library,
        text: &str,
        name_type: &'static Oid,
    ) -> Result<Name, KerberosError> {
        let text = c_string(text)?;
        let mut name = Name::empty(library);
        let mut minor = 0;

        // SAFETY: all pointers are valid during the call.
        let major = unsafe {
            (library.gss_import_name)(
                &mut minor,
                &input(text.as_bytes()),
                name_type,
                &mut name.handle,
            )
        };
        check(library, GSS_S_COMPLETE, major, minor)?;

        Ok(name)
    }

    fn display(&self) -> Result<String, KerberosError> {
        let mut text = OutputBuffer::new(self.library);
        let mut minor = 0;

        // SAFETY: the handle is null, which the library rejects, or valid. The name type is optional.
        let major = unsafe {
            (self.library.gss_display_name)(&mut minor, self.handle, &mut text.raw, null_mut())
        };
        check(self.library, GSS_S_COMPLETE, major, minor)?;

        // A lossy conversion could give two principals the same name.
        String::from_utf8(text.bytes().to_vec())
            .map_err(|_| KerberosError::permanent("the principal is not UTF-8"))
    }
}

impl Drop for Name {
    fn drop(&mut self) {
        // SAFETY: the handle is owned, and null or valid.
        unsafe { (self.library.gss_release_name)(&mut 0, &mut self.handle) };
    }
}

/// A service's keys or a client's tickets.
pub(crate) struct Credential {
    library: &'static Library,
    handle: Handle,
    /// The in-memory ticket cache that only this credential uses. It is dropped after the handle is released.
    _memory_cache: Option<MemoryCache>,
}

// SAFETY: a credential belongs to no thread.
unsafe impl Send for Credential {}
// SAFETY: the library locks a credential while it uses it.
unsafe impl Sync for Credential {}

impl Credential {
    /// Opens the keys of `principal` in a keytab, for accepting tickets. Reads the file.
    pub(crate) fn service_keys(principal: &str, keytab: &str) -> Result<Credential, KerberosError> {
        let store = [(c"keytab", keytab)];
        let acquired = Credential::acquire(library()?, Some(principal), GSS_C_ACCEPT, &store, None);

        let (keys, _) = acquired.map_err(|error| {
            error.context(format!(
                "failed to read the key of {principal} from keytab {keytab}"
            ))
        })?;
        Ok(keys)
    }

    /// Requests a ticket-granting ticket from the KDC, and returns it with its lifetime.
    pub(crate) fn from_keytab(
        principal: &str,
        keytab: &str,
    ) -> Result<(Credential, Duration), KerberosError> {
        static NEXT_CACHE_ID: AtomicU64 = AtomicU64::new(0);

        let library = library()?;
        let cache_id = NEXT_CACHE_ID.fetch_add(1, Ordering::Relaxed);
        let name = format!("MEMORY:thalweg-{cache_id}");
        let cache = MemoryCache {
            library,
            name: c_string(&name)?,
        };

        let store = [(c"client_keytab", keytab), (c"ccache", &name)];
        let acquired = Credential::acquire(
            library,
            Some(principal),
            GSS_C_INITIATE,
            &store,
            Some(cache),
        );
        acquired.map_err(|error| {
            error.context(format!(
                "failed to log in to Kerberos as {principal} with keytab {keytab}"
            ))
        })
    }

    /// Opens the tickets in a ticket cache, and fails if they have expired.
    pub(crate) fn from_ticket_cache(
        principal: Option<&str>,
        cache: &TicketCache,
    ) -> Result<Credential, KerberosError> {
        let store = match cache {
            TicketCache::Default => None,
            TicketCache::Named(name) => Some((c"ccache", name.as_str())),
        };
        let acquired = Credential::acquire(
            library()?,
            principal,
            GSS_C_INITIATE,
            store.as_slice(),
            None,
        );

        let error = match acquired {
            Ok((_, Duration::ZERO)) => KerberosError::permanent("the ticket has expired"),
            Ok((tickets, _)) => return Ok(tickets),
            Err(error) => error,
        };
        Err(error.context("the Kerberos ticket cache has no valid ticket (run kinit)"))
    }

    /// Acquires a credential from the locations in `store`, and returns it with its remaining lifetime.
    fn acquire(
        library: &'static Library,
        principal: Option<&str>,
        usage: c_int,
        store: &[(&CStr, &str)],
        memory_cache: Option<MemoryCache>,
    ) -> Result<(Credential, Duration), KerberosError> {
        let name = principal
            .map(|principal| Name::import(library, principal, PRINCIPAL_NAME))
            .transpose()?;
        let name_handle = name.as_ref().map_or(null_mut(), |name| name.handle);
        let mechanisms = Set {
            count: 1,
            elements: KERBEROS_MECHANISM,
        };

        let values = store
            .iter()
            .map(|(_, value)| c_string(value))
            .collect::<Result<Vec<_>, _>>()?;
        let mut pairs = Vec::new();
        for ((key, _), value) in store.iter().zip(&values) {
            pairs.push(KeyValue {
                key: key.as_ptr(),
                value: value.as_ptr(),
            });
        }

        let pair_set = Set {
            count: pairs.len() as u32,
            elements: pairs.as_ptr(),
        };
        let store_pointer = if pairs.is_empty() {
            null()
        } else {
            &raw const pair_set
        };

        let mut credential = Credential {
            library,
            handle: null_mut(),
            _memory_cache: memory_cache,
        };
        let mut minor = 0;
        let mut lifetime_secs = 0;
        // SAFETY: `name`, `values` and `pairs` outlive the call. A null name or store selects the default.
        let major = unsafe {
            (library.gss_acquire_cred_from)(
                &mut minor,
                name_handle,
                GSS_C_INDEFINITE,
                &mechanisms,
                usage,
                store_pointer,
                &mut credential.handle,
                null_mut(),
                &mut lifetime_secs,
            )
        };
        check(library, GSS_S_COMPLETE, major, minor)?;

        Ok((credential, Duration::from_secs(lifetime_secs.into())))
    }
}

impl Drop for Credential {
    fn drop(&mut self) {
        // SAFETY: the handle is owned, and null or valid.
        unsafe { (self.library.gss_release_cred)(&mut 0, &mut self.handle) };
    }
}

/// A ticket cache in memory. The library keeps such a cache until it is destroyed by name.
struct MemoryCache {
    library: &'static Library,
    name: CString,
}

impl Drop for MemoryCache {
    fn drop(&mut self) {
        // Destroying fails only if `krb5.conf` has become invalid or memory is exhausted. The tickets then stay in
        // memory, which affects nothing else.
        let Ok(context) = LibraryContext::new(self.library) else {
            return;
        };
        let mut cache = null_mut();
        // SAFETY: the context and the name are valid. Destroying the cache also releases its handle.
        unsafe {
            if (self.library.krb5_cc_resolve)(context.handle, self.name.as_ptr(), &mut cache) == 0 {
                (self.library.krb5_cc_destroy)(context.handle, cache);
            }
        }
    }
}

/// A `krb5_context`, which holds the parsed `krb5.conf`.
struct LibraryContext {
    library: &'static Library,
    handle: Handle,
}

impl LibraryContext {
    fn new(library: &'static Library) -> Result<LibraryContext, KerberosError> {
        let mut handle = null_mut();
        // SAFETY: the pointer is valid.
        match unsafe { (library.krb5_init_context)(&mut handle) } {
            0 => Ok(LibraryContext { library, handle }),
            code => Err(KerberosError::permanent(format!(
                "failed to load krb5.conf (error {code}); check its syntax"
            ))),
        }
    }
}

impl Drop for LibraryContext {
    fn drop(&mut self) {
        // SAFETY: the handle is owned and valid.
        unsafe { (self.library.krb5_free_context)(self.handle) };
    }
}

/// Returns the default realm, if one is configured.
pub(crate) fn default_realm() -> Result<Option<String>, KerberosError> {
    let context = LibraryContext::new(library()?)?;
    let mut realm = null_mut();
    // SAFETY: the context is valid. On success, `realm` is a C string, which is copied before it is freed.
    unsafe {
        if (context.library.krb5_get_default_realm)(context.handle, &mut realm) != 0 {
            return Ok(None);
        }
        let name = CStr::from_ptr(realm).to_str().ok().map(str::to_owned);
        (context.library.krb5_free_default_realm)(context.handle, realm);
        Ok(name)
    }
}

/// A security context. Outside this module, it is always fully established.
pub(crate) struct Context {
    library: &'static Library,
    handle: Handle,
}

// SAFETY: a context belongs to no thread.
unsafe impl Send for Context {}
// SAFETY: no method uses the handle through a shared reference.
unsafe impl Sync for Context {}

impl Context {
    /// Returns a context with a null handle, for the library to fill in.
    fn empty(library: &'static Library) -> Context {
        Context {
            library,
            handle: null_mut(),
        }
    }

    /// Validates a client's first token. Reads the keytab and writes to the replay cache.
    pub(crate) fn accept(keys: &Credential, token: &[u8]) -> Result<AcceptedTicket, KerberosError> {
        let library = keys.library;
        let mut context = Context::empty(library);
        let mut client = Name::empty(library);
        let mut reply = OutputBuffer::new(library);
        let mut minor = 0;
        let mut flags = 0;

        // SAFETY: all pointers are valid during the call, or null where that is allowed.
        let major = unsafe {
            (library.gss_accept_sec_context)(
                &mut minor,
                &mut context.handle,
                keys.handle,
                &input(token),
                null_mut(),
                &mut client.handle,
                null_mut(),
                &mut reply.raw,
                &mut flags,
                null_mut(),
                null_mut(),
            )
        };

        // Kerberos needs one token, so a request for more is a failure too. Tokens of other mechanisms fail because
        // `keys` is only for Kerberos.
        check(library, GSS_S_COMPLETE, major, minor)?;
        if flags & GSS_C_ANON_FLAG != 0 {
            return Err(KerberosError::permanent(
                "anonymous tickets are not accepted",
            ));
        }

        let client_principal = client.display()?;
        let reply_token = reply.bytes().to_vec();
        Ok(AcceptedTicket {
            context: Box::new(context),
            client_principal,
            reply_token,
        })
    }
}

impl SecurityContext for Context {
    fn wrap_message(&mut self, message: &[u8]) -> Result<Vec<u8>, AuthError> {
        let mut token = OutputBuffer::new(self.library);
        let mut minor = 0;

        // SAFETY: the context is established, and all pointers are valid or optional.
        let major = unsafe {
            (self.library.gss_wrap)(
                &mut minor,
                self.handle,
                0,
                0,
                &input(message),
                null_mut(),
                &mut token.raw,
            )
        };
        check(self.library, GSS_S_COMPLETE, major, minor)
            .map_err(|error| format!("failed to sign a GSSAPI message: {error}"))?;

        Ok(token.bytes().to_vec())
    }

    fn unwrap_message(&mut self, token: &[u8]) -> Result<Vec<u8>, AuthError> {
        // Pass a copy, because the library may rotate the token in place (RFC 4121, 4.2.5).
        let mut copy = token.to_vec();
        let token = Buffer {
            length: copy.len(),
            value: copy.as_mut_ptr(),
        };
        let mut message = OutputBuffer::new(self.library);
        let mut minor = 0;

        // SAFETY: the context is established, and all pointers are valid or optional.
        let major = unsafe {
            (self.library.gss_unwrap)(
                &mut minor,
                self.handle,
                &token,
                &mut message.raw,
                null_mut(),
                null_mut(),
            )
        };
        check(self.library, GSS_S_COMPLETE, major, minor)
            .map_err(|error| format!("invalid GSSAPI message: {error}"))?;

        Ok(message.bytes().to_vec())
    }
}

impl fmt::Debug for Context {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Context").finish_non_exhaustive()
    }
}

impl Drop for Context {
    fn drop(&mut self) {
        // SAFETY: the handle is owned, and null or valid. The output token is optional.
        unsafe { (self.library.gss_delete_sec_context)(&mut 0, &mut self.handle, null_mut()) };
    }
}

/// A client's context that waits for the server's proof of its identity.
pub(crate) struct ClientHandshake {
    context: Context,
    service: Name,
    tickets: Arc<Credential>,
}

impl ClientHandshake {
    /// Returns the handshake and its first token. May resolve `host` and request a service ticket from the KDC.
    pub(crate) fn start(
        tickets: Arc<Credential>,
        service: &str,
        host: &str,
    ) -> Result<(ClientHandshake, Vec<u8>), KerberosError> {
        let library = tickets.library;
        let service = Name::import(
            library,
            &format!("{service}@{host}"),
            HOST_BASED_SERVICE_NAME,
        )?;

        let mut handshake = ClientHandshake {
            context: Context::empty(library),
            service,
            tickets,
        };
        let (token, _) = handshake.step(&[], GSS_S_CONTINUE_NEEDED)?;
        Ok((handshake, token))
    }

    /// Verifies the server's reply and returns the established context.
    pub(crate) fn finish(mut self, reply: &[u8]) -> Result<Context, KerberosError> {
        let (_, flags) = self.step(reply, GSS_S_COMPLETE)?;
        if flags & GSS_C_MUTUAL_FLAG == 0 {
            return Err(KerberosError::permanent(
                "mutual authentication did not take place",
            ));
        }

        Ok(self.context)
    }

    /// Passes a token to the library, and returns the next token and the context's flags.
    fn step(&mut self, token: &[u8], expected: u32) -> Result<(Vec<u8>, u32), KerberosError> {
        let library = self.context.library;
        let mut output = OutputBuffer::new(library);
        let mut minor = 0;
        let mut flags = 0;

        // SAFETY: the handles are valid, except that the context is null in the first step. All other pointers are
        // valid during the call, or null where that is allowed.
        let major = unsafe {
            (library.gss_init_sec_context)(
                &mut minor,
                self.tickets.handle,
                &mut self.context.handle,
                self.service.handle,
                KERBEROS_MECHANISM,
                GSS_C_MUTUAL_FLAG | GSS_C_SEQUENCE_FLAG | GSS_C_INTEG_FLAG,
                0,
                null_mut(),
                &input(token),
                null_mut(),
                &mut output.raw,
                &mut flags,
                null_mut(),
            )
        };
        check(library, expected, major, minor)?;

        Ok((output.bytes().to_vec(), flags))
    }
}
