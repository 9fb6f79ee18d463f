//! A state machine that is also an engine, with helpers to write and read it.

use raftyard::machine::{Base, Engine, EngineSink, SnapshotSink, SnapshotSource};
use raftyard::{Bytes, Commands, GroupId, Node, ReadMode, Responses, StateMachine};
use raftyard_testkit::eventually;
use std::io;

/// The concatenation of all applied commands.
#[derive(Clone, Default)]
pub(crate) struct Text(pub(crate) Vec<u8>);

impl StateMachine for Text {
    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn apply(&mut self, commands: Commands<'_>, _: &mut Responses) {
        commands.for_each(|command| self.0.extend_from_slice(command.data));
    }

    fn read(&mut self, _: &Bytes) -> Bytes {
        self.0.clone().into()
    }

    fn snapshot(&mut self) -> Option<Box<dyn SnapshotSource>> {
        Some(Box::new(self.clone()))
    }

    fn restore(&mut self) -> Option<Box<dyn SnapshotSink>> {
        Some(Box::new(Text::default()))
    }
}

impl Engine for Text {
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.0.is_empty())
    }

    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) -> io::Result<()> {
        StateMachine::apply(self, commands, responses);
        Ok(())
    }

    fn read(&mut self, _: &Bytes) -> io::Result<Bytes> {
        Ok(self.0.clone().into())
    }

    fn snapshot(&mut self) -> io::Result<Option<Box<dyn SnapshotSource + Send>>> {
        Ok(Some(Box::new(self.clone())))
    }

    fn restore(&mut self) -> io::Result<Option<Box<dyn EngineSink>>> {
        Ok(Some(Box::new(Text::default())))
    }
}

impl SnapshotSource for Text {
    fn next(&mut self, bytes_max: usize) -> io::Result<Option<Bytes>> {
        let chunk: Bytes = self.0.drain(..self.0.len().min(bytes_max)).collect();
        Ok((!chunk.is_empty()).then_some(chunk))
    }
}

impl SnapshotSink for Text {
    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.0.extend_from_slice(chunk);
        Ok(())
    }

    fn finish(self: Box<Self>, _: &Base) -> io::Result<Box<dyn StateMachine>> {
        Ok(self)
    }
}

impl EngineSink for Text {
    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        SnapshotSink::write(self, chunk)
    }

    fn finish(self: Box<Self>, _: &Base) -> io::Result<Box<dyn Engine>> {
        Ok(self)
    }
}

pub(crate) fn write(nodes: &[Node], group: GroupId, text: &str) {
    eventually("a leader", || nodes.iter().find(|node| node.group(group).propose(text.to_owned()).wait().is_ok()));
}

pub(crate) fn read(node: &Node, group: GroupId) -> Bytes {
    eventually("a successful read", || node.group(group).read(ReadMode::Follower, "").wait().ok()).response
}
