//! TLS between nodes and with NBD clients.
//!
//! rustls runs the handshake where a connection is opened: in the control thread or in a tool. It
//! then hands over the keys, and the socket's owner encrypts ("seals") and decrypts ("opens") the
//! records.
//!
//! | module | contents |
//! |---|---|
//! | [`secret`] | the resource's shared secret and its text form |
//! | [`authority`] | the certificate authority that is derived from the secret |
//! | [`identity`] | the node's certificates and trusted authorities |
//! | [`names`] | node names in certificates |
//! | [`files`] | operator-provided certificates |
//! | [`agreement`] | the decision to encrypt a connection between nodes |
//! | [`channel`] | the handshake and the encrypted channel, without I/O |
//! | [`records`] | the record layer: encryption in place, and key updates |
//! | [`kernel`] | kernel TLS |
//! | [`page`] | the certificate of the `[web]` page |
//! | [`mod@explain`] | messages for failed handshakes |

pub mod agreement;
pub mod authority;
pub mod channel;
pub mod explain;
pub mod files;
pub mod identity;
pub mod issued;
pub mod names;
pub mod page;
pub mod secret;
pub mod served;
#[cfg(test)]
mod tests;

pub use channel::{Channel, Handshake, Stream};
pub use data_path::tls::{kernel, records};
pub use explain::{explain, explain_io};
pub use kernel::Encryption;
pub use records::{RecordError, Records};
