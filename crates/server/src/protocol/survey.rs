//! The requests of a survey, which a third node may pass on.

use serde::{Deserialize, Serialize};

use super::NodeRequest;
use crate::report::ReportMark;

/// What a survey asks of each node.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum SurveyRequest {
    /// As [`NodeRequest::Status`].
    Status(Option<ReportMark>),
    /// As [`NodeRequest::Links`].
    Links,
    /// As [`NodeRequest::Delivery`].
    Delivery,
    /// As [`NodeRequest::ProbeDisk`].
    ProbeDisk,
    /// As [`NodeRequest::PlacementSettings`].
    Settings,
}

impl From<SurveyRequest> for NodeRequest {
    fn from(request: SurveyRequest) -> Self {
        match request {
            SurveyRequest::Status(known) => Self::Status { known },
            SurveyRequest::Links => Self::Links,
            SurveyRequest::Delivery => Self::Delivery,
            SurveyRequest::ProbeDisk => Self::ProbeDisk,
            SurveyRequest::Settings => Self::PlacementSettings,
        }
    }
}
