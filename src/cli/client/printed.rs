//! The connection options that printed commands repeat.

use super::Client;
use crate::cli::terminal::shell::quoted;

impl Client {
    /// Returns a client whose printed commands have these options, each after a space.
    #[must_use]
    pub(crate) fn with_tls_options(self, tls_options: String) -> Self {
        Client { tls_options, ..self }
    }

    /// Returns the options with which a printed command reaches the same nodes, each after a space. It omits the keys.
    pub(crate) fn printed_options(&self) -> String {
        format!(" --url {}{}", quoted(&self.urls().join(",")), self.tls_options)
    }
}
