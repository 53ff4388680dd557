//! Tests of child sets, one rule at a time.
