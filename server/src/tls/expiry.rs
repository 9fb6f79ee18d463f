//! Reads the expiry dates of certificates, for the warning and the metric. Certificates are verified elsewhere.

use raftyard_beacon::TlsFiles;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use yasna::tags::TAG_UTCTIME;
use yasna::{ASN1Result, BERReader, Tag};

/// The period in which a certificate is valid, in seconds since the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Validity {
    pub(crate) not_before: u64,
    pub(crate) not_after: u64,
}

/// The validity of one set of TLS files. A value is absent if its certificate cannot be parsed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Expiry {
    /// The certificate that expires first among the node's certificate and its intermediate certificates.
    pub(crate) certificate: Option<Validity>,
    /// The CA that issued the chain. Other CAs in the same file do not affect this node's certificate.
    pub(crate) authority: Option<Validity>,
}

/// The fields of a certificate that are needed here. The names are in DER.
struct Fields {
    issuer: Vec<u8>,
    validity: Validity,
    subject: Vec<u8>,
}

impl Expiry {
    /// Parses a certificate chain and the trusted CAs, both in PEM.
    pub(super) fn parse(chain: &[u8], authorities: &[u8]) -> Expiry {
        let (chain, authorities) = (parse_all(chain), parse_all(authorities));
        let issuers = authorities.iter().filter(|ca| chain.iter().any(|issued| issued.issuer == ca.subject));
        Expiry {
            certificate: chain.iter().map(|fields| fields.validity).min_by_key(|validity| validity.not_after),
            // A renewed CA has the same name as the CA that it replaces.
            authority: issuers.map(|fields| fields.validity).max_by_key(|validity| validity.not_after),
        }
    }

    /// Reads the current contents of the files.
    pub(crate) fn read(files: &TlsFiles) -> std::io::Result<Expiry> {
        Ok(Expiry::parse(&std::fs::read(&files.certificate)?, &std::fs::read(&files.authority)?))
    }
}

fn parse_all(pem: &[u8]) -> Vec<Fields> {
    CertificateDer::pem_slice_iter(pem).map_while(Result::ok).filter_map(|der| parse_one(&der).ok()).collect()
}

/// Follows the structure in RFC 5280, section 4.1.
fn parse_one(der: &[u8]) -> ASN1Result<Fields> {
    yasna::parse_der(der, |reader| {
        reader.read_sequence(|certificate| {
            let fields = certificate.next().read_sequence(|body| {
                let _version =
                    body.read_optional(|field| field.read_tagged(Tag::context(0), |number| number.read_u8()))?;
                let (_serial_number, _algorithm) = (body.next().read_der()?, body.next().read_der()?);
                let issuer = body.next().read_der()?;
                let validity = body.next().read_sequence(|period| {
                    Ok(Validity { not_before: read_time(period.next())?, not_after: read_time(period.next())? })
                })?;
                let (subject, _public_key) = (body.next().read_der()?, body.next().read_der()?);
                // Unique ids and extensions may follow.
                while body.read_optional(|field| field.read_der())?.is_some() {}
                Ok(Fields { issuer, validity, subject })
            })?;
            let (_algorithm, _signature) = (certificate.next().read_der()?, certificate.next().read_der()?);
            Ok(fields)
        })
    })
}

/// Dates before 2050 and later dates have different encodings.
fn read_time(reader: BERReader<'_, '_>) -> ASN1Result<u64> {
    let seconds = match reader.lookahead_tag()? {
        TAG_UTCTIME => reader.read_utctime()?.datetime().unix_timestamp(),
        _ => reader.read_generalized_time()?.datetime().unix_timestamp(),
    };
    Ok(seconds.try_into().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{CertificateParams, DnType, Issuer, KeyPair, date_time_ymd};

    fn params(name: &str, expires_in_year: i32) -> CertificateParams {
        let mut params = CertificateParams::new([name.to_owned()]).expect("a valid name");
        params.distinguished_name.push(DnType::CommonName, name);
        (params.not_before, params.not_after) = (date_time_ymd(2000, 1, 1), date_time_ymd(expires_in_year, 1, 1));
        params
    }

    #[test]
    fn the_earliest_date_of_the_chain_and_the_date_of_its_own_ca_count() {
        let key = KeyPair::generate().expect("a key");
        let pem = |name, year, issuer| {
            params(name, year).signed_by(&key, &Issuer::new(params(issuer, year), &key)).expect("signed").pem()
        };
        let chain = pem("node", 2040, "intermediate") + &pem("intermediate", 2030, "root");
        let authorities = pem("unrelated", 2010, "unrelated") + &pem("root", 2060, "root");
        let until = |not_after| Some(Validity { not_before: 946_684_800, not_after });
        assert_eq!(
            Expiry::parse(chain.as_bytes(), authorities.as_bytes()),
            Expiry { certificate: until(1_893_456_000), authority: until(2_840_140_800) }
        );
        assert_eq!(Expiry::parse(b"not PEM", b""), Expiry::default());
    }
}
