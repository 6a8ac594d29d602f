//! The known protocols, by name, and those that a configuration describes.
//!
//! The built-in ones are in `protocols.toml`, which is a part of the program. It has the same format as a user's own description.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Mutex, OnceLock, PoisonError};

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sluice_base::units::NANOS_PER_SECOND;
use sluice_base::wire::framing::form::Form;
use sluice_base::wire::framing::known;
use sluice_base::wire::framing::plan::Plan;
use sluice_base::wire::framing::segment::{PlanId, Protocol};

use crate::values::near;

/// Information about a built-in protocol, besides its description.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct About {
    pub name: &'static str,
    /// The markets that use it.
    pub markets: &'static str,
    /// Databento's names of feeds that use it.
    pub datasets: &'static [&'static str],
}

/// Every built-in protocol, in the order of `protocols.toml`. The last two need special code.
pub const ABOUT: &[About] = &[
    about("iex-tp", "IEX: TOPS, DEEP, DEEP+", &["IEXG.TOPS"]),
    about(
        "moldudp64",
        "Nasdaq ITCH (US, Nordic, Baltic), UTP SIP, FINRA, ASX, SGX, OSE, Borsa Istanbul, Japannext, Bruce",
        &["XNAS.ITCH", "XBOS.ITCH", "XPSX.ITCH", "XNAS.BASIC", "XNAS.NLS", "XNAS.QBBO"],
    ),
    about("aspen", "IntelligentCross, CIX", &[]),
    about("cme-mdp3", "CME Globex, EBS, BrokerTec, Streamlined", &["GLBX.MDP3"]),
    about(
        "cboe-pitch",
        "Cboe: BZX, BYX, EDGA, EDGX, C1, C2, CFE, Europe, Australia, Canada",
        &["BATS.PITCH", "BATY.PITCH", "EDGA.PITCH", "EDGX.PITCH", "XCBF.PITCH"],
    ),
    about("mitch", "LSE and Turquoise: Level 2, with lengths of one byte", &[]),
    about("lseg-gtp", "LSE and Turquoise: Group Ticker Plant; JSE", &[]),
    about(
        "nyse-pillar",
        "NYSE, Arca, American, National, Texas; also the older XDP",
        &[
            "XNYS.PILLAR",
            "XCIS.PILLAR",
            "XASE.PILLAR",
            "XCHI.PILLAR",
            "ARCX.PILLAR",
            "XNYS.BBO",
            "XNYS.TRADES",
            "XNYS.TRADESBBO",
            "XCIS.BBO",
            "XCIS.TRADES",
            "XCIS.TRADESBBO",
        ],
    ),
    about("nyse-pdp", "NYSE and NYSE American: OpenBook Ultra", &[]),
    about("cta", "CTA: CQS and CTS", &[]),
    about("opra", "OPRA: US options", &["OPRA.PILLAR"]),
    about("miax-mach", "MIAX, Pearl, Emerald, Sapphire, Onyx", &["EPRL.DOM"]),
    about("memoir", "MEMX, LTSE, Blue Ocean, 24X", &["MEMX.MEMOIR", "OCEA.MEMOIR"]),
    about("optiq", "Euronext", &[]),
    about("eobi", "Eurex, Xetra, MCX and other T7 exchanges", &["XEUR.EOBI", "XEEE.EOBI"]),
    about("hkex-omd", "HKEX: OMD-C, OMD-D, China Connect; LME", &[]),
    about("b3-umdf", "B3: equities and derivatives", &[]),
    about("moex-simba", "MOEX SPECTRA", &[]),
    about("ice-impact", "ICE Futures", &["IFEU.IMPACT", "IFUS.IMPACT", "IFLL.IMPACT", "NDEX.IMPACT"]),
    about("coinbase-derivatives", "Coinbase Derivatives", &[]),
    about("deribit", "Deribit", &[]),
    about("otc-link", "OTC Link", &[]),
    about("nse-mtbt", "NSE India, tick by tick", &[]),
    about("aquis", "Aquis", &[]),
    about("tmx-xmt", "TSX, TSX Venture, Alpha", &[]),
    about("twse", "Taiwan", &[]),
    about("t7-fast", "Eurex and Xetra: EMDI, MDI, RDI", &[]),
    about("sola", "Montréal, BOX", &[]),
];

const fn about(name: &'static str, markets: &'static str, datasets: &'static [&'static str]) -> About {
    About { name, markets, datasets }
}

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct File {
    #[serde(rename = "protocol")]
    protocols: Vec<Form>,
}

/// The descriptions of the built-in protocols.
pub fn built_in() -> &'static [Form] {
    static FORMS: OnceLock<Vec<Form>> = OnceLock::new();
    FORMS.get_or_init(|| {
        let file: File = toml::from_str(include_str!("protocols.toml")).expect("the built-in forms are read by a test");
        file.protocols
    })
}

/// The built-in protocol with this name. Also accepts Databento's names, with small or capital letters.
pub fn about_name(name: &str) -> Option<&'static About> {
    let is = |about: &&About| {
        about.name.eq_ignore_ascii_case(name) || about.datasets.iter().any(|dataset| dataset.eq_ignore_ascii_case(name))
    };
    ABOUT.iter().find(is)
}

/// Suggestions for an unknown name: names that contain it, protocols of a market with this name, or the most similar name.
pub fn nearest(name: &str) -> Option<String> {
    let lower = name.to_lowercase();
    // ITCH is a format of messages. "cboe-pitch" and "mitch" only contain its letters.
    if lower.split(|letter: char| !letter.is_alphabetic()).any(|word| word == "itch") {
        return Some("moldudp64".into());
    }
    let holds = |text: &str| lower.len() > 2 && text.to_lowercase().contains(&lower);
    let of_market = |about: &&About| holds(about.markets) || about.datasets.iter().any(|dataset| holds(dataset));
    let mut names: Vec<&str> = ABOUT.iter().filter(|about| holds(about.name)).map(|about| about.name).collect();
    if names.is_empty() {
        names = ABOUT.iter().filter(of_market).map(|about| about.name).collect();
    }
    if names.is_empty() {
        return near(name, &ABOUT.iter().map(|about| about.name.to_string()).collect::<Vec<_>>());
    }
    Some(names.join(" or "))
}

/// A description as TOML for a configuration.
pub fn to_toml(form: &Form) -> String {
    toml::to_string(&File { protocols: vec![form.clone()] }).expect("a form is plain data")
}

/// The reverse of [`to_toml`].
pub fn from_toml(text: &str) -> Option<Form> {
    toml::from_str::<File>(text).ok()?.protocols.pop()
}

/// The description of a protocol that is not built in.
pub fn own_form(protocol: Protocol) -> Option<&'static Form> {
    let Protocol::Described(plan) = protocol else { return None };
    Some(plan.get().form()).filter(|form| about_name(&form.name).is_none())
}

/// Several descriptions as TOML, for [`know_all`] in another process.
pub fn all_to_toml(forms: &[Form]) -> String {
    toml::to_string(&File { protocols: forms.into() }).expect("a form is plain data")
}

/// Makes the protocols of [`all_to_toml`] known to this process.
pub fn know_all(text: &str) -> Result<(), String> {
    let file: File = toml::from_str(text).map_err(|error| error.to_string())?;
    file.protocols
        .iter()
        .try_for_each(|form| Plan::new(form).and_then(known::know).map(drop))
        .map_err(|error| error.to_string())
}

/// The built-in protocol with this name, ready for packets.
pub fn find(name: &str) -> Option<Protocol> {
    match about_name(name)?.name {
        "iex-tp" => Some(Protocol::IexTp),
        "moldudp64" => Some(Protocol::MoldUdp64),
        "t7-fast" => Some(Protocol::T7Fast),
        "sola" => Some(Protocol::Sola),
        name => {
            let form = built_in().iter().find(|form| form.name == name)?;
            Plan::new(form).and_then(known::know).ok()
        }
    }
}

/// The plan of a built-in description, also for protocols with their own decoder.
///
/// # Errors
/// There is no such description, or this process has read too many.
pub fn plan(name: &str) -> Result<PlanId, String> {
    let form = built_in().iter().find(|form| form.name == name).ok_or_else(|| format!("no form is named {name}"))?;
    match Plan::new(form).and_then(known::know) {
        Ok(Protocol::Described(plan)) => Ok(plan),
        Ok(_) => Err(format!("{name} has no plan")),
        Err(error) => Err(error.to_string()),
    }
}

/// A group is silent after so many missing heartbeats.
pub const SILENT_HEARTBEATS: i64 = 3;

/// The protocol of a feed, by name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FeedProtocol {
    /// IEX-TP 1.0.
    IexTp,
    /// MoldUDP64.
    MoldUdp64,
    /// Another built-in one, or a `[[protocol]]`.
    Other(&'static str),
}

/// The protocols whose time between heartbeats is assumed: the venue configures it (T7 EOBI 14.1, 4.15), or no specification confirms it.
pub const ASSUMED_HEARTBEATS: [&str; 6] = ["eobi", "t7-fast", "moex-simba", "twse", "nse-mtbt", "tmx-xmt"];

/// The time between two heartbeats. `None` if it is at most 2 s, or if the protocol is not built in.
pub fn slow_heartbeat_ns(name: &str) -> Option<i64> {
    let seconds = match name {
        // BOX HSVF Multicast 1.9, 3.3.12.
        "sola" => 60,
        // CME MDP 3.0 client wiki, "System Startup".
        "cme-mdp3" => 30,
        // CQS 2.10a, 6.2.6; OPRA 6.3a, 6.06.8.
        "cta" | "opra" => 10,
        // Coinbase Derivatives Multicast UDP Market Data API 1.7.
        "coinbase-derivatives" => 5,
        // Its snapshot groups pause for so long in a real capture.
        "deribit" => 30,
        _ if ASSUMED_HEARTBEATS.contains(&name) => 30,
        _ => return None,
    };
    Some(seconds * NANOS_PER_SECOND)
}

impl FeedProtocol {
    pub fn name(self) -> &'static str {
        match self {
            FeedProtocol::IexTp => "iex-tp",
            FeedProtocol::MoldUdp64 => "moldudp64",
            FeedProtocol::Other(name) => name,
        }
    }

    pub(super) fn slow_heartbeat_ns(self) -> Option<i64> {
        slow_heartbeat_ns(self.name())
    }

    /// The protocol with this name. `check` reports unknown names.
    pub fn named(name: &str) -> FeedProtocol {
        match about_name(name).map(|about| about.name) {
            Some("iex-tp") => FeedProtocol::IexTp,
            Some("moldudp64") => FeedProtocol::MoldUdp64,
            Some(name) => FeedProtocol::Other(name),
            None => FeedProtocol::Other(kept(name)),
        }
    }
}

/// For the built-in protocols. Panics for one that a configuration describes: `Config::protocol` knows those.
impl From<FeedProtocol> for Protocol {
    fn from(protocol: FeedProtocol) -> Protocol {
        match protocol {
            FeedProtocol::IexTp => Protocol::IexTp,
            FeedProtocol::MoldUdp64 => Protocol::MoldUdp64,
            FeedProtocol::Other(name) => find(name).expect("a built-in protocol"),
        }
    }
}

/// A name that is never freed. A process reads few configurations, and each name is stored only once.
fn kept(name: &str) -> &'static str {
    static NAMES: Mutex<BTreeSet<&'static str>> = Mutex::new(BTreeSet::new());
    let mut names = NAMES.lock().unwrap_or_else(PoisonError::into_inner);
    names.get(name).copied().unwrap_or_else(|| {
        let kept: &'static str = Box::leak(name.into());
        names.insert(kept);
        kept
    })
}

impl fmt::Display for FeedProtocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl<'de> Deserialize<'de> for FeedProtocol {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<FeedProtocol, D::Error> {
        Ok(FeedProtocol::named(&Cow::<str>::deserialize(deserializer)?))
    }
}

impl Serialize for FeedProtocol {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

/// The names for a feed's `protocol`, without those of `[[protocol]]`.
#[cfg(feature = "cli")]
impl schemars::JsonSchema for FeedProtocol {
    fn schema_name() -> Cow<'static, str> {
        "FeedProtocol".into()
    }

    fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
        let names: Vec<&str> = ABOUT.iter().map(|about| about.name).collect();
        schemars::json_schema!({"anyOf": [{"type": "string", "enum": names}, {"type": "string", "minLength": 1}]})
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_built_in_form_has_a_plan_and_comes_back_from_its_text() {
        let names: Vec<&str> = built_in().iter().map(|form| form.name.as_str()).collect();
        let about: Vec<&str> = ABOUT.iter().map(|about| about.name).collect();
        assert_eq!(about, [&names[..], &["t7-fast", "sola"]].concat());
        for form in built_in() {
            let plan = Plan::new(form).unwrap_or_else(|error| panic!("{}: {error}", form.name));
            let text = to_toml(form);
            let again: File = toml::from_str(&text).expect(&text);
            assert_eq!(Plan::new(&again.protocols[0]), Ok(plan), "{text}");
        }
    }

    #[test]
    fn names_of_datasets_are_names() {
        for (name, protocol) in [
            ("GLBX.MDP3", FeedProtocol::Other("cme-mdp3")),
            ("xnas.itch", FeedProtocol::MoldUdp64),
            ("IEX-TP", FeedProtocol::IexTp),
            ("pricer", FeedProtocol::Other("pricer")),
        ] {
            assert_eq!(FeedProtocol::named(name), protocol);
        }
        assert_eq!(find("GLBX.MDP3"), find("cme-mdp3"));
        assert!(find("GLBX.MDP3").is_some() && find("pricer").is_none());
    }
}
