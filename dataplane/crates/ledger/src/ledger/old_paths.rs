//! Paths of earlier releases. The product does not use them.

#[cfg(feature = "ledger")]
#[doc(hidden)]
pub use super::archive::format as retention;
#[cfg(feature = "ledger")]
#[doc(hidden)]
pub use super::archive::writer as keeper;
#[cfg(feature = "ledger")]
#[doc(hidden)]
pub use super::buffer as hub;
#[doc(hidden)]
pub use super::client::assemble;
#[doc(hidden)]
pub use super::client::connection as line;
#[doc(hidden)]
pub use super::client::files as dump;
#[doc(hidden)]
pub use super::client::flows as merge;
#[doc(hidden)]
pub use super::client::follow;
#[doc(hidden)]
pub use super::client::query;
#[doc(hidden)]
pub use super::client::socket::tls as client_tls;
#[cfg(feature = "ledger-async")]
#[doc(hidden)]
pub use super::client::stream;
#[doc(hidden)]
pub use super::client::token as bearer;
#[doc(hidden)]
pub use super::client::unpack;
#[doc(hidden)]
pub use super::client::url;
#[cfg(feature = "ledger")]
#[doc(hidden)]
pub use super::encode::chunker;
#[cfg(feature = "ledger")]
#[doc(hidden)]
pub use super::encode::codec;
#[cfg(feature = "ledger")]
#[doc(hidden)]
pub use super::encode::compress;
#[cfg(feature = "ledger")]
#[doc(hidden)]
pub use super::encode::encode_worker;
#[cfg(feature = "ledger")]
#[doc(hidden)]
pub use super::encode::item as event;
#[cfg(feature = "ledger")]
#[doc(hidden)]
pub use super::encode::load;
#[cfg(feature = "ledger")]
#[doc(hidden)]
pub use super::encode::message;
#[doc(hidden)]
pub use super::meta_stream as rpc;
#[cfg(feature = "check-xdr")]
#[doc(hidden)]
pub use super::meta_stream::check_xdr as xdr;
#[cfg(feature = "ledger")]
#[doc(hidden)]
pub use super::meta_stream::header;
#[cfg(feature = "ledger")]
#[doc(hidden)]
pub use super::meta_stream::order;
#[cfg(feature = "ledger")]
#[doc(hidden)]
pub use super::metrics as stats;
#[cfg(feature = "ledger")]
#[doc(hidden)]
pub use super::preflight as files;
#[cfg(feature = "ledger")]
#[doc(hidden)]
pub use super::server::fanout_worker;
#[cfg(feature = "ledger")]
#[doc(hidden)]
pub use super::server::flows as share;
#[cfg(feature = "ledger")]
#[doc(hidden)]
pub use super::server::subscriber as session;
#[cfg(all(feature = "ledger", feature = "ledger-tls"))]
#[doc(hidden)]
pub use super::server::tls;
#[cfg(all(feature = "ledger", feature = "ledger-tls"))]
#[doc(hidden)]
pub use super::server::tls::validity;
#[cfg(feature = "ledger")]
#[doc(hidden)]
pub use super::server::tokens;
#[cfg(feature = "ledger")]
#[doc(hidden)]
pub use super::source::generator as synthetic;
#[cfg(feature = "ledger")]
#[doc(hidden)]
pub use super::source::relay_worker;
#[cfg(feature = "ledger")]
#[doc(hidden)]
pub use super::source::source_worker;
#[cfg(feature = "ledger")]
#[doc(hidden)]
pub use super::transfer::export;
#[cfg(feature = "ledger")]
#[doc(hidden)]
pub use super::transfer::galexie;
#[cfg(feature = "ledger")]
#[doc(hidden)]
pub use super::transfer::import;
#[cfg(feature = "ledger")]
#[doc(hidden)]
pub use super::transfer::location as place;
