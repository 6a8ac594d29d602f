//! Reads paths and addresses of the TOML with the parsers of the command line.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};
use std::path::PathBuf;

use serde::{Deserialize, Deserializer, de::Error};

use crate::values;

fn read<'de, D: Deserializer<'de>, T>(from: D, parse: fn(&str) -> Result<T, String>) -> Result<T, D::Error> {
    parse(&String::deserialize(from)?).map_err(D::Error::custom)
}

pub(super) fn path<'de, D: Deserializer<'de>>(from: D) -> Result<PathBuf, D::Error> {
    read(from, values::path)
}

pub(super) fn some_path<'de, D: Deserializer<'de>>(from: D) -> Result<Option<PathBuf>, D::Error> {
    path(from).map(Some)
}

/// A list that is written as one text with commas, or as an array of such texts.
pub(super) mod list {
    use serde::{Deserialize, Deserializer, Serializer};

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
        #[derive(Deserialize)]
        #[serde(untagged, expecting = "write a text in quotes, or an array of such texts")]
        enum List {
            Text(String),
            Parts(Vec<String>),
        }
        Ok(match List::deserialize(from)? {
            List::Text(text) => vec![text],
            List::Parts(parts) => parts,
        })
    }

    pub fn serialize<S: Serializer>(parts: &[String], to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&parts.join(","))
    }
}

pub(super) fn listen<'de, D: Deserializer<'de>>(from: D) -> Result<SocketAddr, D::Error> {
    read(from, values::listen)
}

pub(super) fn some_group<'de, D: Deserializer<'de>>(from: D) -> Result<Option<SocketAddrV4>, D::Error> {
    read(from, values::socket_v4).map(Some)
}

pub(super) fn interface<'de, D: Deserializer<'de>>(from: D) -> Result<Ipv4Addr, D::Error> {
    read(from, values::interface)
}

pub(super) fn addresses<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<IpAddr>, D::Error> {
    let texts = Vec::<String>::deserialize(from)?;
    texts.iter().map(|text| values::address(text)).collect::<Result<_, _>>().map_err(D::Error::custom)
}

/// A type that is text in the TOML.
macro_rules! as_text {
    ($type:ty) => {
        impl<'de> serde::Deserialize<'de> for $type {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<$type, D::Error> {
                <String as serde::Deserialize>::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
            }
        }

        impl serde::Serialize for $type {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }
    };
}
pub(super) use as_text;
