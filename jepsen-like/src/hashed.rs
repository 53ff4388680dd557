//! Hash maps for many names with common prefixes, which a tree would compare again and again.

use std::{
    collections::{HashMap, HashSet},
    hash::{BuildHasherDefault, DefaultHasher},
};

/// The hashes, and so the order, are the same in every process. The same history gives the same report.
type StableHasher = BuildHasherDefault<DefaultHasher>;

/// A hash map with a deterministic order. See [`StableHasher`].
pub(crate) type StableHashMap<K, V> = HashMap<K, V, StableHasher>;

/// A hash map keyed by name.
pub(crate) type NameMap<V> = StableHashMap<String, V>;

/// Borrowed names.
pub(crate) type NameSet<'a> = HashSet<&'a str, StableHasher>;
