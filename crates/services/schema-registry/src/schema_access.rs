//! Decides which schemas a service may use on behalf of a user.
//!
//! Anyone who can write a record can put any schema ID into it. Decoding that record would reveal the schema's field
//! names and symbols, so a service first checks that its user could fetch the schema from the registry.

use crate::users::User;
use schema_formats::registry::{RegistryError, RegistryState};
use schema_formats::rest::RequiredPermission;

impl User {
    /// Returns whether the user may read the schema `id` and the schemas that it references. Nothing is audited.
    ///
    /// # Errors
    /// Returns 503 if the cluster is unreachable.
    pub async fn may_read_schema(
        &self,
        state: &RegistryState,
        id: i32,
    ) -> Result<bool, RegistryError> {
        if self.client().is_none() {
            return Ok(true);
        }

        for needed in RequiredPermission::for_schema_subjects(state, id) {
            if !self.has_permission(&needed).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
