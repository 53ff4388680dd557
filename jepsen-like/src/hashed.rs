//! Hash maps for many names with common prefixes, which a tree would compare again and again.

use std::{
    collections::{HashMap, HashSet},
    hash::{BuildHasherDefault, DefaultHasher},
};

/// The hashes, and so the order, are the same in every process. The same history gives the same report.
type Hasher = BuildHasherDefault<DefaultHasher>;

/// A hash map with a deterministic order. See [`Hasher`].
pub(crate) type Hashed<K, V> = HashMap<K, V, Hasher>;

/// A hash map keyed by name.
pub(crate) type ByName<V> = Hashed<String, V>;

/// Borrowed names.
pub(crate) type NameSet<'a> = HashSet<&'a str, Hasher>;
