//! What Lua's hash tables can cost, given all that a script has put into them.
//!
//! Lua 5.1 has no secret in its hashes and skips most bytes of a long string, so a script can make its chains as long as
//! it likes. Lua does not tell how long they are. These types hash as it does, and count.

use rustc_hash::FxHashMap;

/// Links of a chain that are followed for one step, and bytes that are compared.
pub(super) const STEP_LINKS: usize = 24;
const STEP_COMPARED_BYTES: usize = 1 << 10;
/// Chains of the table of strings in a new interpreter. When it grows they only split.
const CHAINS: usize = 256;
/// Tables have 32, 64, .. nodes. Smaller ones are quick, and no script can pay for the keys of a larger one.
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

/// The table in which Lua looks up each string that it makes.
#[derive(Debug, Default)]
pub(super) struct Strings {
    chains: FxHashMap<usize, Chain>,
    /// Invariant: no chain has more links or more bytes.
    longest: Chain,
    /// Strings whose text is not known. They count as part of every chain.
    unseen: Chain,
}

impl Strings {
    /// The steps for making a string.
    pub(super) fn make(&mut self, text: &[u8], is_new: bool) -> usize {
        let chain = self.chains.entry(hash(text) % CHAINS).or_default();
        if is_new {
            *chain = Chain { links: chain.links + 1, bytes: chain.bytes + text.len() };
            self.longest.links = self.longest.links.max(chain.links);
            self.longest.bytes = self.longest.bytes.max(chain.bytes);
        }
        search(*chain, self.unseen, text.len())
    }

    /// The steps for making a string of at most `bytes`, in an interpreter that holds `memory` bytes.
    pub(super) fn make_unseen(&mut self, bytes: usize, memory: usize) -> usize {
        self.unseen = Chain { links: self.unseen.links + 1, bytes: memory.min(self.unseen.bytes + bytes) };
        search(self.longest, self.unseen, bytes)
    }
}

fn search(seen: Chain, unseen: Chain, bytes: usize) -> usize {
    let links = seen.links + unseen.links;
    links / STEP_LINKS + (links * bytes).min(seen.bytes + unseen.bytes) / STEP_COMPARED_BYTES
}

/// The worst table that can be made of a script's keys.
#[derive(Debug, Default)]
pub(super) struct Tables {
    keys: usize,
    /// The links of each chain, by the size of its table plus its place there.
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

    /// The links that a search may follow.
    pub(super) fn links(&self) -> usize {
        self.sizes().map(|(_, links)| links).max().unwrap_or(0)
    }

    /// The steps for an assignment. Each can make Lua build a full table anew, even one that assigns nil.
    pub(super) fn store_steps(&self) -> usize {
        self.sizes().map(|(keys, links)| keys * (NODE_LINKS + links / 2)).max().unwrap_or(0) / STEP_LINKS
    }

    fn add(&mut self, place: impl Fn(usize) -> usize) {
        self.keys += 1;
        for (size, longest) in self.longest.iter_mut().enumerate() {
            let nodes = NODES_MIN << size;
            let links = self.chains.entry(nodes + place(nodes)).or_default();
            *links += 1;
            *longest = nodes.min(*links).max(*longest);
        }
    }

    /// For each size, the most keys in a table and in one of its chains.
    fn sizes(&self) -> impl Iterator<Item = (usize, usize)> {
        self.longest.iter().enumerate().map(|(size, links)| (self.keys.min(NODES_MIN << size), *links))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `next` goes through a table by its nodes, so it shows the places of keys that don't collide.
    #[test]
    fn keys_have_the_places_that_lua_gives_them() {
        let lua = mlua::Lua::new();
        let (table, mut places) = (lua.create_table_with_capacity(0, NODES_MIN).unwrap(), Vec::new());
        for n in 0..40 {
            let (mut tables, text, number) = (Tables::default(), format!("{n}äb").repeat(n), -0.3 * n as f64);
            if n % 2 == 0 {
                tables.add_string(text.as_bytes())
            } else {
                tables.add_number(number)
            }
            let place = tables.chains.into_keys().min().unwrap();
            if !places.contains(&place) {
                places.push(place);
                if n % 2 == 0 { table.set(text, place) } else { table.set(number, place) }.unwrap();
            }
        }
        assert!(places.len() > 16 && table.pairs::<mlua::Value, usize>().map(|pair| pair.unwrap().1).is_sorted());
    }
}
