//! The rules, one at a time. The simulator tests them together.

mod lease;
mod placement;
mod routing;
mod silence;

use crate::testing::*;
use crate::*;

type Change = fn(&mut Bench);
