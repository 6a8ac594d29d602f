//! The files of the pages for a browser: (path, content type, content).

/// A file of a page.
pub type PageFile = (&'static str, &'static str, &'static str);

/// The content type of a page.
pub const HTML: &str = "text/html; charset=utf-8";
/// The content type of a script.
pub const SCRIPT: &str = "text/javascript; charset=utf-8";

/// A page loads its own style, scripts and icon, asks its own server, and nothing else.
pub const POLICY: &str = "Content-Security-Policy: default-src 'none'; script-src 'self'; style-src 'self'; \
                                 img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; \
                                 frame-ancestors 'none'\r\nReferrer-Policy: no-referrer\r\n";

/// What every page uses.
pub const SHARED: [PageFile; 3] = [
    ("/page.css", "text/css; charset=utf-8", include_str!("page.css")),
    ("/parts.js", SCRIPT, include_str!("parts.js")),
    ("/icon.svg", "image/svg+xml", include_str!("icon.svg")),
];

/// The status page.
pub(crate) const STATUS: [PageFile; 2] =
    [("/", HTML, include_str!("index.html")), ("/page.js", SCRIPT, include_str!("page.js"))];
