//! SIGHUP reads these again: the certificate with its key, the tokens, and the archive's limits.
//!
//! The control thread has a [`Reload`], and the server has clones of its parts. New connections use the new values.

use sluice_base::sync::latest::Latest;
use sluice_runtime::access::Access;
pub use sluice_runtime::access::ReloadError;
#[cfg(feature = "ledger-tls")]
use sluice_runtime::access::tls::TlsServer;
use sluice_runtime::access::tokens::Tokens;
use sluice_runtime::config::LedgerServe;

use super::archive::format::Bounds;

/// See the module's documentation. Clones share the same values.
#[derive(Clone, Default)]
pub struct Reload {
    /// The certificate with its key; `None`: plain connections.
    #[cfg(feature = "ledger-tls")]
    pub tls: Option<TlsServer>,
    /// The tokens; `None`: every client may subscribe.
    pub tokens: Option<Tokens>,
    /// The archive's limits; `None` before it is open.
    pub bounds: Option<Latest<Bounds>>,
}

impl Reload {
    /// Reads the files that the configuration names.
    ///
    /// # Errors
    /// All errors.
    pub fn load(serve: &LedgerServe) -> Result<Reload, Vec<ReloadError>> {
        let access = Access::load(&serve.access_keys())?;
        Ok(Reload {
            #[cfg(feature = "ledger-tls")]
            tls: access.tls,
            tokens: access.tokens,
            bounds: None,
        })
    }

    /// Changes the archive's limits. They take effect with its next turn.
    pub fn set_bounds(&self, bounds: Bounds) {
        if let Some(place) = &self.bounds {
            place.set(bounds);
        }
    }

    /// Reads everything again, and logs each result. A part that cannot be read stays as it was.
    pub fn reload(&self) {
        self.access().reload();
    }

    /// Warns of secrets that every user of the host may read or write.
    pub fn warn(&self) {
        self.access().warn();
    }

    pub(crate) fn access(&self) -> Access {
        Access {
            #[cfg(feature = "ledger-tls")]
            tls: self.tls.clone(),
            tokens: self.tokens.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn every_error_names_its_key() {
        let folder = tempfile::tempdir().expect("a folder");
        let at = |name: &str| Some(folder.path().join(name));
        let serve = LedgerServe { cert: at("cert"), key: at("key"), tokens: at("tokens"), ..LedgerServe::new("c") };
        let errors = Reload::load(&serve).err().expect("refused");
        assert_eq!(errors.iter().map(ReloadError::key).collect::<Vec<_>>(), ["cert", "tokens"]);
        let Ok(reload) = Reload::load(&LedgerServe::new("c")) else { panic!("there is nothing to read") };
        assert!(reload.tokens.is_none());
        reload.reload();
    }

    #[test]
    fn a_secret_that_all_users_may_read_is_a_warning() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("tokens");
        std::fs::write(&path, "0123456789abcdef").expect("writes");
        let serve = LedgerServe { tokens: Some(path.clone()), ..LedgerServe::new("c") };
        let Ok(reload) = Reload::load(&serve) else { panic!("loads") };
        for (mode, warning_of) in [(0o600, false), (0o640, false), (0o644, true), (0o602, true)] {
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).expect("sets");
            let warnings = reload.access().warnings();
            assert_eq!(warnings.len(), usize::from(warning_of), "{mode:o}: {warnings:?}");
        }
        let warning = reload.access().warnings().remove(0).replace(&path.display().to_string(), "FILE");
        assert_eq!(warning, "tokens \"FILE\": has mode 602: every user of this host may use it; chmod 600 FILE");
    }

    #[test]
    fn all_clones_have_the_new_values() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("tokens");
        std::fs::write(&path, "0123456789abcdef").expect("writes");
        let serve = LedgerServe { tokens: Some(path.clone()), ..LedgerServe::new("c") };
        let Ok(reload) = Reload::load(&serve) else { panic!("loads") };
        let mut fan_out = reload.clone().tokens.expect("tokens");
        std::fs::write(&path, "fedcba9876543210").expect("writes");
        assert!(fan_out.authorized(None, Some("0123456789abcdef")));
        reload.reload();
        assert!(!fan_out.authorized(None, Some("0123456789abcdef")));
        assert!(fan_out.authorized(None, Some("fedcba9876543210")));
    }
}
