//! Merge modules that users brought, kept in the metadata as they came.
//!
//! What is in them is nobody's business here. Whoever lacks one gets it from another node.

use bytes::Bytes;
use meridian_types::ModuleId;

use crate::error::StoreError;
use crate::store::Store;

const PREFIX: &str = "merge/module/";

fn key(id: ModuleId) -> String {
    format!("{PREFIX}{id}")
}

impl Store {
    /// Keeps a module's package, durably.
    ///
    /// # Errors
    /// The metadata refuse; the module may be kept or not.
    pub fn keep_module(&self, id: ModuleId, package: &[u8]) -> Result<(), StoreError> {
        self.inner.check_open()?;
        self.inner.metadata.put(key(id).as_bytes(), package)?;
        Ok(self.inner.metadata.flush()?)
    }

    /// A module's package, if it is here.
    ///
    /// # Errors
    /// The metadata cannot be read.
    pub fn module(&self, id: ModuleId) -> Result<Option<Bytes>, StoreError> {
        Ok(self.inner.metadata.get(key(id).as_bytes())?)
    }

    /// Drops every module but those that the catalog needs. To be called before any is registered: one that
    /// was kept just now may not be in the catalog yet.
    ///
    /// # Errors
    /// The metadata refuse; some may be dropped.
    pub fn drop_other_modules(&self) -> Result<(), StoreError> {
        let catalog = self.catalog();
        let needed: Vec<String> = catalog
            .functions()
            .flat_map(|function| function.needed().map(|module| key(module.id)))
            .collect();
        for (key, _) in self.inner.metadata.scan(PREFIX.as_bytes())? {
            if !needed.iter().any(|needed| needed.as_bytes() == key) {
                self.inner.metadata.remove(&key)?;
            }
        }
        Ok(())
    }
}
