//! A file that is no segment, but has the messages of one stream in their order.

use std::fmt::Debug;

use super::scan::Damage;
use crate::StoreError;

/// Its messages count from 1.
pub trait MessageFile: Debug + Send + Sync {
    /// The key of its stream.
    fn key(&self) -> &str;

    /// No message has a time outside these.
    fn times(&self) -> (i64, i64);

    /// Begins a reading at the first message.
    fn open(&self) -> Result<Box<dyn FileMessages>, StoreError>;
}

/// One reading of a [`MessageFile`].
pub trait FileMessages: Send {
    /// Calls `each` with the time and the bytes of so many messages, or of fewer at the end of the file.
    fn read(&mut self, messages: usize, each: &mut dyn FnMut(i64, &[u8])) -> Result<(), StoreError>;

    /// After the last message: why the file is not whole.
    fn damage(&self) -> Option<Damage>;
}
