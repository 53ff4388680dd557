//! What is the case, and what is wrong: everything that this node tells people and monitoring about itself. Nothing here
//! changes anything.

mod ages;
mod contact;
mod figures;
mod status;
mod troubles;

pub use ages::Ages;
pub use figures::Figures;
pub use status::{Check, Status};
pub(super) use troubles::Onsets;
pub use troubles::{MemoryShortage, Overview, Severity, Shortage, TokenEnd, Trouble, TroubleCode};
