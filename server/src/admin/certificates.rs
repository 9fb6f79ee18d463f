//! Tracks when the certificates that a node uses expire.

use super::status::CertificateRow;
use crate::tls::Tls;
use crate::tls::expiry::{Expiry, Validity};
use raftyard_beacon::TlsFiles;
use std::time::SystemTime;

/// How long before its expiry a certificate becomes a problem. A short-lived certificate becomes a problem only in the
/// second half of its lifetime.
const NOTICE_SECONDS: u64 = 21 * 24 * 60 * 60;

pub(super) struct Certificates {
    pub(super) node: Option<Tls>,
    /// The beacon reloads its files automatically, so their current contents count.
    pub(super) beacon: Option<TlsFiles>,
}

impl Certificates {
    pub(super) fn rows(&self) -> Vec<CertificateRow> {
        let node = self.node.as_ref().map(Tls::expiry).unwrap_or_default();
        // The beacon itself warns about files that it cannot read.
        let beacon = self.beacon.as_ref().and_then(|files| Expiry::read(files).ok()).unwrap_or_default();
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        let all = [
            ("node", node.certificate),
            ("ca", node.authority),
            ("beacon", beacon.certificate),
            ("beacon_ca", beacon.authority),
        ];
        all.into_iter().filter_map(|(name, validity)| Some(row(name, validity?, now))).collect()
    }
}

fn row(name: &str, Validity { not_before, not_after }: Validity, now: u64) -> CertificateRow {
    let remaining_seconds = not_after.saturating_sub(now);
    let expiring = remaining_seconds <= NOTICE_SECONDS.min(not_after.saturating_sub(not_before) / 2);
    CertificateRow { certificate: name.to_owned(), expires_at: not_after, remaining_seconds, expiring }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_notice_period_is_three_weeks_or_half_of_a_short_lifetime() {
        let expiring = |(lifetime_days, age_days): (u64, u64)| {
            row("node", Validity { not_before: 0, not_after: lifetime_days * 86_400 }, age_days * 86_400).expiring
        };
        let cases = [(365, 343), (365, 344), (365, 400), (10, 4), (10, 5)];
        assert_eq!(cases.map(expiring), [false, true, true, false, true]);
    }
}
