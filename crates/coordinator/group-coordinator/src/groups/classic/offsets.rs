//! Decides which members of a classic group may commit offsets.

use super::{ClassicGroup, OperationContext, State};
use crate::errors::error_from_code;
use types::{ApiError, ErrorCode};

impl ClassicGroup {
    /// Validates an offset commit from this member and generation, and renews the member's session.
    ///
    /// # Errors
    ///
    /// Returns UNKNOWN_MEMBER_ID, FENCED_INSTANCE_ID, ILLEGAL_GENERATION or REBALANCE_IN_PROGRESS, as Kafka does.
    pub(crate) fn check_commit(
        &mut self,
        operation: &mut OperationContext<'_>,
        member_id: &str,
        instance: Option<&str>,
        generation: i32,
    ) -> Result<(), ApiError> {
        // An admin client or a consumer with manually assigned partitions has no generation. It may commit
        // only while the group is empty.
        if generation < 0 && self.state == State::Empty {
            return Ok(());
        }

        let is_anonymous = generation < 0 && member_id.is_empty() && instance.is_none();
        if is_anonymous {
            return Err(error_from_code(ErrorCode::UnknownMemberId));
        }
        self.validate_offset_committer(member_id, instance, generation)?;

        match self.state {
            // The member has the new generation, but has not received its new assignment yet.
            State::CompletingRebalance => Err(error_from_code(ErrorCode::RebalanceInProgress)),
            // While a rebalance is being prepared, members commit for the partitions that they are about to lose.
            State::Stable | State::PreparingRebalance => {
                self.renew_session(operation, member_id);
                Ok(())
            }
            State::Empty => Ok(()),
        }
    }

    /// Checks that the sender of an offset commit is a member of the current generation.
    ///
    /// # Errors
    ///
    /// Returns UNKNOWN_MEMBER_ID, FENCED_INSTANCE_ID or ILLEGAL_GENERATION.
    pub(crate) fn validate_offset_committer(
        &self,
        member_id: &str,
        instance: Option<&str>,
        generation: i32,
    ) -> Result<(), ApiError> {
        if generation < 0 && self.state == State::Empty {
            return Ok(());
        }

        self.check_member(member_id, instance)?;
        if generation == self.generation {
            Ok(())
        } else {
            Err(error_from_code(ErrorCode::IllegalGeneration))
        }
    }
}
