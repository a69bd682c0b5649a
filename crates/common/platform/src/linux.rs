//! The implementations for Linux. Their docstrings are the contracts, and those in `portable` say what differs.

mod cachestat;
mod file;
mod kernel_tls;
mod memory_limit;
mod os_thread;
mod proc_files;
mod process;
mod quota;
mod socket;
mod thread_priority;
mod write_back;

pub use file::*;
pub use kernel_tls::*;
pub use memory_limit::*;
pub use os_thread::*;
pub use proc_files::*;
pub use process::*;
pub use quota::*;
pub use socket::*;
pub use thread_priority::*;
pub use write_back::*;
