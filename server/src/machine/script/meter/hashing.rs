//! Bounds the cost of Lua's hash tables, given everything that a script has inserted.
//!
//! Lua 5.1 uses unseeded hashes and skips most bytes of a long string, so a script can create arbitrarily long
//! collision chains. Lua does not expose the chain lengths. These types therefore compute the same hashes as Lua and
//! count the collisions.

use rustc_hash::FxHashMap;

/// The number of chain links followed, and of bytes compared, that cost one step.
pub(super) const STEP_LINKS: usize = 24;
const STEP_COMPARED_BYTES: usize = 1 << 10;
/// The number of chains in a new interpreter's string table. When the table grows, chains only split.
const CHAINS: usize = 256;
/// The smallest table size that is tracked. Sizes double from here. Smaller tables are fast, and no script has the
/// budget to fill a table above the largest tracked size.
const NODES_MIN: usize = 32;
const SIZES: usize = 12;
/// Moving a node to a new table takes as long as following this many links.
const NODE_LINKS: usize = 12;

fn hash(text: &[u8]) -> usize {
    let samples = text.rchunks_exact(text.len() / 32 + 1).filter_map(<[u8]>::last);
    let mix = |hash: u32, byte: &u8| hash ^ (hash << 5).wrapping_add(hash >> 2).wrapping_add(u32::from(*byte));
    samples.fold(text.len() as u32, mix) as usize
}

#[derive(Clone, Copy, Debug, Default)]
struct Chain {
    links: usize,
    bytes: usize,
}

/// A model of the table in which Lua interns every string that it creates.
#[derive(Debug, Default)]
pub(super) struct Strings {
    chains: FxHashMap<usize, Chain>,
    /// Invariant: no chain has more links or more bytes.
    longest: Chain,
    /// Strings whose text is not known. They count as part of every chain.
    unseen: Chain,
}

impl Strings {
    /// Returns the cost in steps of creating a string.
    pub(super) fn make(&mut self, text: &[u8], is_new: bool) -> usize {
        let chain = self.chains.entry(hash(text) % CHAINS).or_default();
        if is_new {
            *chain = Chain { links: chain.links + 1, bytes: chain.bytes + text.len() };
            self.longest.links = self.longest.links.max(chain.links);
            self.longest.bytes = self.longest.bytes.max(chain.bytes);
        }
        search(*chain, self.unseen, text.len())
    }

    /// Returns the cost in steps of creating a string of at most `bytes`, in an interpreter that uses `memory` bytes.
    pub(super) fn make_unseen(&mut self, bytes: usize, memory: usize) -> usize {
        self.unseen = Chain { links: self.unseen.links + 1, bytes: memory.min(self.unseen.bytes + bytes) };
        search(self.longest, self.unseen, bytes)
    }
}

fn search(seen: Chain, unseen: Chain, bytes: usize) -> usize {
    let links = seen.links + unseen.links;
    links / STEP_LINKS + (links * bytes).min(seen.bytes + unseen.bytes) / STEP_COMPARED_BYTES
}

/// A model of the slowest table that could be built from a script's keys.
#[derive(Debug, Default)]
pub(super) struct Tables {
    keys: usize,
    /// The length of each chain, keyed by the table size plus the chain's index in the table.
    chains: FxHashMap<usize, usize>,
    /// The links of the longest chain at each size.
    longest: [usize; SIZES],
}

impl Tables {
    pub(super) fn add_string(&mut self, key: &[u8]) {
        let hash = hash(key);
        self.add(|nodes| hash % nodes);
    }

    pub(super) fn add_number(&mut self, key: f64) {
        let hash = (key.to_bits() as u32).wrapping_add((key.to_bits() >> 32) as u32);
        self.add(|nodes| hash as usize % (nodes - 1));
    }

    /// The maximum number of links that a lookup may follow.
    pub(super) fn links(&self) -> usize {
        self.sizes().map(|(_, links)| links).max().unwrap_or(0)
    }

    /// The cost in steps of an assignment. Any assignment, even of nil, can make Lua rehash a full table.
    pub(super) fn store_steps(&self) -> usize {
        self.sizes().map(|(keys, links)| keys * (NODE_LINKS + links / 2)).max().unwrap_or(0) / STEP_LINKS
    }

    fn add(&mut self, position: impl Fn(usize) -> usize) {
        self.keys += 1;
        for (size, longest) in self.longest.iter_mut().enumerate() {
            let nodes = NODES_MIN << size;
            let links = self.chains.entry(nodes + position(nodes)).or_default();
            *links += 1;
            *longest = nodes.min(*links).max(*longest);
        }
    }

    /// For each table size, the maximum number of keys in the table and in one of its chains.
    fn sizes(&self) -> impl Iterator<Item = (usize, usize)> {
        self.longest.iter().enumerate().map(|(size, links)| (self.keys.min(NODES_MIN << size), *links))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `next` traverses a table in node order, so it reveals the positions of keys that do not collide.
    #[test]
    fn computed_key_positions_match_those_in_lua() {
        let lua = mlua::Lua::new();
        let (table, mut positions) = (lua.create_table_with_capacity(0, NODES_MIN).unwrap(), Vec::new());
        for n in 0..40 {
            let (mut tables, text, number) = (Tables::default(), format!("{n}äb").repeat(n), -0.3 * n as f64);
            if n % 2 == 0 {
                tables.add_string(text.as_bytes())
            } else {
                tables.add_number(number)
            }
            let position = tables.chains.into_keys().min().unwrap();
            if !positions.contains(&position) {
                positions.push(position);
                if n % 2 == 0 { table.set(text, position) } else { table.set(number, position) }.unwrap();
            }
        }
        assert!(positions.len() > 16 && table.pairs::<mlua::Value, usize>().map(|pair| pair.unwrap().1).is_sorted());
    }
}
