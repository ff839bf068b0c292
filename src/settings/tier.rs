//! The settings of tiering, and the bucket that they name.

use std::{path::Path, time::Duration};

use queen_bucket::{BucketConfig, Credentials, Endpoint, Keys, Location, OpenError, Region};
use queen_store::{DatabaseConfig, TierConfig, TierMode};

use super::{Contradiction, Secret, SettingError, Settings};

const URL: &str = "QUEEN_TIER_URL";
const ENDPOINT: &str = "QUEEN_TIER_ENDPOINT";
const VIRTUAL_HOSTED: &str = "QUEEN_TIER_VIRTUAL_HOSTED";
const KEY_ID: &str = "QUEEN_TIER_ACCESS_KEY_ID";
const SECRET_KEY: &str = "QUEEN_TIER_SECRET_ACCESS_KEY";
const TOKEN: &str = "QUEEN_TIER_SESSION_TOKEN";
const CLOUD: &str = "QUEEN_TIER_CLOUD_CREDENTIALS";

/// Every mode with its name.
pub(super) const MODES: [(&str, TierMode); 3] =
    [("move", TierMode::Move), ("hold", TierMode::Hold), ("recall", TierMode::Recall)];

/// Where old bodies of messages go, and when.
#[derive(Clone, Debug, Default)]
pub struct Tier {
    /// `QUEEN_TIER_URL`: turns tiering on.
    pub url: Option<Location>,
    /// `QUEEN_TIER_ENDPOINT`
    pub endpoint: Option<Endpoint>,
    /// `QUEEN_TIER_VIRTUAL_HOSTED`: whether the bucket's name is part of the host's name.
    pub is_virtual_hosted: bool,
    /// `QUEEN_TIER_REGION`
    pub region: Region,
    /// `QUEEN_TIER_ACCESS_KEY_ID`
    pub access_key_id: Option<Secret>,
    /// `QUEEN_TIER_SECRET_ACCESS_KEY`
    pub secret_access_key: Option<Secret>,
    /// `QUEEN_TIER_SESSION_TOKEN`
    pub session_token: Option<Secret>,
    /// `QUEEN_TIER_CLOUD_CREDENTIALS`: whether keys come from the `AWS_*` variables or a metadata service.
    pub has_cloud_credentials: bool,
    /// `QUEEN_TIER_MODE`
    pub mode: TierMode,
    /// `QUEEN_TIER_AFTER_S`: the age from which bodies move.
    pub after_s: u64,
    /// `QUEEN_TIER_LOCAL_BYTES`: the local size above which younger ones move too.
    pub local_bytes: Option<u64>,
    /// `QUEEN_TIER_MIN_BYTES_PER_S`: how fast bodies move at least.
    pub min_bytes_per_s: u64,
    /// `QUEEN_TIER_MEMORY_BYTES`: for uploads and reads.
    pub memory_bytes: u64,
    /// `QUEEN_TIER_DELETE_AFTER_S`: how long a dead object is kept.
    pub delete_after_s: u64,
    /// `QUEEN_TIER_ORPHAN_AFTER_S`: how long an upload may stay unfinished.
    pub orphan_after_s: u64,
}

impl Settings {
    /// Why this broker ignores the queue option `directWrites`, if it does.
    #[must_use]
    pub fn direct_writes_obstacle(&self) -> Option<&'static str> {
        if matches!(self.storage.config(), DatabaseConfig::Sqlite) {
            Some("it has no effect without PostgreSQL")
        } else if self.tier.url.is_none() {
            Some("it has no effect without tiering; set QUEEN_TIER_URL")
        } else {
            (self.tier.mode != TierMode::Move).then_some("it has no effect without QUEEN_TIER_MODE=move")
        }
    }
}

impl Tier {
    /// The least of `QUEEN_TIER_MEMORY_BYTES`.
    pub const MEMORY_BYTES_MIN: u64 = 4 << 20;

    /// Opens the bucket, if there is one. It sends no request. Call it from a thread that is not pinned.
    ///
    /// # Errors
    /// See [`OpenError`].
    pub fn config(&self) -> Result<Option<TierConfig>, OpenError> {
        let Some(location) = self.url.clone() else { return Ok(None) };
        let (endpoint, region, credentials) = (self.endpoint.clone(), self.region.clone(), self.credentials());
        let bucket =
            BucketConfig { location, endpoint, is_virtual_hosted: self.is_virtual_hosted, region, credentials };
        Ok(Some(TierConfig {
            bucket: queen_bucket::open(&bucket)?,
            mode: self.mode,
            after: Duration::from_secs(self.after_s),
            local_bytes_max: self.local_bytes,
            bytes_per_s_min: self.min_bytes_per_s,
            memory_bytes: usize::try_from(self.memory_bytes).unwrap_or(usize::MAX),
            delete_after: Duration::from_secs(self.delete_after_s),
            orphan_after: Duration::from_secs(self.orphan_after_s),
        }))
    }

    fn credentials(&self) -> Option<Credentials> {
        if self.has_cloud_credentials {
            return Some(Credentials::Cloud);
        }
        let text = |secret: &Option<Secret>| secret.as_ref().map(|secret| secret.reveal().to_owned());
        Some(Credentials::Keys(Keys {
            access_key_id: text(&self.access_key_id)?,
            secret_access_key: text(&self.secret_access_key)?,
            session_token: text(&self.session_token),
        }))
    }

    /// The settings that do not go together. `has_client` says whether this build has tiering.
    pub(super) fn contradictions(&self, has_client: bool, data_dir: &Path) -> Vec<Contradiction> {
        let shown = |secret: &Option<Secret>| secret.as_ref().map(ToString::to_string);
        let (key_id, secret_key) = ((KEY_ID, shown(&self.access_key_id)), (SECRET_KEY, shown(&self.secret_access_key)));
        let keys = vec![key_id, secret_key, (TOKEN, shown(&self.session_token))];
        let endpoint = (ENDPOINT, self.endpoint.as_ref().map(ToString::to_string));
        let switch = |name, is_on: bool| (name, is_on.then(|| "true".to_owned()));
        let hosted = switch(VIRTUAL_HOSTED, self.is_virtual_hosted);
        let of_s3 = [vec![endpoint, hosted.clone(), switch(CLOUD, self.has_cloud_credentials)], keys.clone()].concat();
        let url = vec![(URL, self.url.as_ref().map(ToString::to_string))];
        let (wrong, expected, others) = match &self.url {
            None => (of_s3, format!("unset, or {URL} set: without it, no bucket is used"), vec![URL]),
            Some(_) if !has_client => {
                let remedy = "build it with `cargo build --release --features tier`, or install a package";
                (url, format!("unset, because this program was built without tiering; {remedy}"), Vec::new())
            }
            Some(location) if location.is_at(data_dir) => {
                let expected = "another directory than QUEEN_DATA_DIR, which has bodies of its own";
                (url, expected.to_owned(), vec!["QUEEN_DATA_DIR"])
            }
            Some(url) if url.is_directory() => (of_s3, format!("unset where {URL} is a directory"), vec![URL]),
            Some(url)
                if self.is_virtual_hosted && self.endpoint.as_ref().is_some_and(|it| it.of_bucket(url).is_none()) =>
            {
                let expected =
                    format!("false where the bucket and {ENDPOINT} make no name of a host, as with an IP address");
                (vec![hosted], expected, vec![URL, ENDPOINT])
            }
            Some(_) if self.has_cloud_credentials => {
                (keys, format!("unset where {CLOUD} is true: both say where the keys come from"), vec![CLOUD])
            }
            Some(_) if self.credentials().is_some() => return Vec::new(),
            Some(_) => {
                let expected = format!("unset, or both {KEY_ID} and {SECRET_KEY} set, or {CLOUD}=true");
                (url, expected, vec![KEY_ID, SECRET_KEY, CLOUD])
            }
        };
        let error =
            |(name, value): (_, Option<_>)| Some(SettingError { name, value: value?, expected: expected.clone() });
        wrong.into_iter().filter_map(error).map(|error| Contradiction { error, others: others.clone() }).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::{Settings, effective, non_default},
        *,
    };

    const BUCKET: (&str, &str) = (URL, "s3://b/p");
    const KEYS: [(&str, &str); 3] = [(KEY_ID, "s3cret-id"), (SECRET_KEY, "s3cret/key"), (TOKEN, "s3cret+token")];

    fn read(vars: &[(&str, &str)]) -> Result<Settings, Vec<SettingError>> {
        Settings::from_env(|name| vars.iter().rfind(|(var, _)| *var == name).map(|(_, value)| (*value).to_owned()))
    }

    fn error(vars: &[(&str, &str)]) -> String {
        let errors = read(vars).expect_err("these settings are wrong");
        assert_eq!(errors.len(), 1, "{errors:?}");
        errors[0].to_string()
    }

    #[test]
    fn tiering_is_off_without_a_url_and_has_the_documented_defaults_with_one() {
        assert!(Settings::default().tier.config().unwrap().is_none());
        let config = read(&[(URL, "file:///mnt/cold/")]).unwrap().tier.config().unwrap().unwrap();
        assert_eq!((config.bucket.location(), config.mode), ("file:///mnt/cold", TierMode::Move));
        let times_s = [config.after, config.delete_after, config.orphan_after].map(|time| time.as_secs());
        assert_eq!((times_s, config.local_bytes_max, config.memory_bytes), ([86_400, 604_800, 3600], None, 256 << 20));
    }

    #[test]
    fn a_wrong_value_is_the_only_error_and_a_secret_in_it_is_not_shown() {
        for (name, value, expected) in [
            (URL, "bucket", "s3://bucket/prefix or file:///directory"),
            (URL, "s3://id:s3cret@b/p", "s3://bucket/prefix"),
            (URL, "s3://b/p\r", "carriage return"),
            (ENDPOINT, "minio:9000", "an http or https URL"),
            (ENDPOINT, "https://id:s3cret@minio", "without user, password and query"),
            ("QUEEN_TIER_REGION", "eu west", "such as eu-west-1"),
            (KEY_ID, "s3cret\n", "ends with a line feed"),
            (SECRET_KEY, "\"s3cret\"", "is in quotes"),
            (TOKEN, "s3creté", "printable ASCII"),
            (CLOUD, "aws", "one of true, false"),
            ("QUEEN_TIER_MODE", "off", "one of move, hold, recall"),
            ("QUEEN_TIER_AFTER_S", "0", "from 1 to"),
            ("QUEEN_TIER_AFTER_S", "1500ms", "whole seconds"),
            ("QUEEN_TIER_LOCAL_BYTES", "10 gigs", "a size looks like"),
            ("QUEEN_TIER_MIN_BYTES_PER_S", "8", "from 1048576 to"),
            ("QUEEN_TIER_MEMORY_BYTES", "4194303", "from 4194304 to"),
            ("QUEEN_TIER_DELETE_AFTER_S", "-1", "from 0 to"),
            ("QUEEN_TIER_ORPHAN_AFTER_S", "0", "from 1 to"),
        ] {
            let error = error(&[BUCKET, KEYS[0], KEYS[1], (name, value)]);
            assert!(error.starts_with(name) && error.contains(expected) && !error.contains("s3cret"), "{error}");
        }
    }

    #[test]
    fn a_bucket_needs_both_keys_or_cloud_credentials_whatever_the_variables_of_aws_say() {
        let aws = [("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "key")];
        for vars in [&[BUCKET][..], &[BUCKET, KEYS[0]], &[BUCKET, KEYS[1], KEYS[2]], &[BUCKET, aws[0], aws[1]]] {
            assert!(error(vars).ends_with(&format!("both {KEY_ID} and {SECRET_KEY} set, or {CLOUD}=true")));
        }
        let credentials = |vars| read(vars).unwrap().tier.credentials();
        assert!(matches!(credentials(&[BUCKET, (CLOUD, "true")]), Some(Credentials::Cloud)));
        assert!(matches!(credentials(&[BUCKET, KEYS[0], KEYS[1]]), Some(Credentials::Keys(_))));
        assert!(error(&[BUCKET, (CLOUD, "true"), KEYS[0]]).contains("both say where the keys come from"));
    }

    #[test]
    fn a_setting_of_s3_is_refused_where_it_would_have_no_effect() {
        for set in KEYS.into_iter().chain([(ENDPOINT, "http://minio"), (CLOUD, "true"), (VIRTUAL_HOSTED, "true")]) {
            assert!(error(&[set]).ends_with("without it, no bucket is used"));
            assert!(error(&[(URL, "file:///d"), set]).ends_with("is a directory"));
        }
        let at_an_address = [BUCKET, KEYS[0], KEYS[1], (ENDPOINT, "http://127.0.0.1:1"), (VIRTUAL_HOSTED, "true")];
        assert!(error(&at_an_address).ends_with("as with an IP address"));
    }

    #[test]
    fn the_data_directory_is_no_bucket() {
        let vars = [(URL, "file:///srv/queen"), ("QUEEN_DATA_DIR", "/srv/./queen/")];
        assert!(error(&vars).contains("another directory than QUEEN_DATA_DIR"));
        assert!(read(&[(URL, "file:///srv/queen/cold"), vars[1]]).is_ok());
    }

    #[test]
    fn a_build_without_tiering_refuses_a_url_and_says_how_to_get_one_with_it() {
        let found = read(&[(URL, "file:///d")]).unwrap().tier.contradictions(false, Path::new("data"));
        assert!(found[0].error.to_string().contains("cargo build --release --features tier"));
        assert!(Settings::default().tier.contradictions(false, Path::new("data")).is_empty());
    }

    #[test]
    fn keys_are_never_shown() {
        let settings = read(&[BUCKET, (ENDPOINT, "http://127.0.0.1:1"), KEYS[0], KEYS[1], KEYS[2]]).unwrap();
        let (config, credentials) = (settings.tier.config().unwrap(), settings.tier.credentials());
        let shown =
            format!("{settings:?} {} {:?} {config:?} {credentials:?}", effective(&settings), non_default(&settings));
        assert!(!shown.contains("s3cret") && shown.contains("QUEEN_TIER_URL=s3://b/p\n"), "{shown}");
    }
}
