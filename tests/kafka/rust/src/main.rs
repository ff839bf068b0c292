//! rskafka behind the command line of ../README.md.

use std::{env, io, time::Duration};

use rskafka::BackoffConfig;
use rskafka::client::partition::{Compression, UnknownTopicHandling::Retry};
use rskafka::client::{Client, ClientBuilder, Credentials, SaslConfig};
use rskafka::record::{Record, RecordAndOffset};
use rustls::pki_types::{CertificateDer, pem::PemObject};

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result {
    let words: Vec<String> = env::args().skip(1).collect();
    let (client, topic) = (connect().await?, &words[1]);
    match words[0].as_str() {
        "create" => Ok(client.controller_client()?.create_topic(topic, words[2].parse()?, 1, 60_000).await?),
        "produce" => produce(&client, topic).await,
        "read" => read(&client, topic, words[2].parse()?, words[3].parse()?).await,
        command => Err(format!("unknown command {command}").into()),
    }
}

async fn connect() -> Result<Client> {
    // By default the client retries for ever, and never reports why it cannot connect.
    let backoff = BackoffConfig { deadline: Some(Duration::from_secs(2)), ..BackoffConfig::default() };
    let mut builder = ClientBuilder::new(vec![env::var("KAFKA_BOOTSTRAP")?]).backoff_config(backoff);
    if let Ok(ca) = env::var("KAFKA_CA") {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(ca)?)?;
        #[allow(deprecated, reason = "rskafka chooses the provider of cryptography")]
        let tls = rustls::ClientConfig::builder().with_root_certificates(roots).with_no_client_auth();
        let login = Credentials::new(env::var("KAFKA_USERNAME")?, env::var("KAFKA_PASSWORD")?);
        builder = builder.tls_config(tls.into()).sasl_config(SaslConfig::Plain(login));
    }
    Ok(builder.build().await?)
}

async fn produce(client: &Client, topic: &str) -> Result {
    let topics = client.list_topics().await?;
    let partitions = topics.iter().find(|listed| listed.name == topic).ok_or("unknown topic")?.partitions.len();
    let mut batches = vec![Vec::new(); partitions];
    for line in io::read_to_string(io::stdin())?.lines() {
        let (key, value) = line.split_once(' ').ok_or("a line has no value")?;
        // The client has no partitioner.
        batches[key.bytes().map(usize::from).sum::<usize>() % partitions].push(Record {
            key: Some(key.into()),
            value: Some(value.into()),
            headers: [("origin".into(), "test".into())].into(),
            timestamp: chrono::Utc::now(),
        });
    }
    for (partition, batch) in (0..).zip(batches) {
        client.partition_client(topic, partition, Retry).await?.produce(batch, Compression::NoCompression).await?;
    }
    Ok(())
}

async fn read(client: &Client, topic: &str, partitions: usize, mut count: usize) -> Result {
    let text = |bytes: Option<Vec<u8>>| String::from_utf8(bytes.unwrap_or_default());
    let mut positions = vec![0; partitions];
    while count > 0 {
        for (partition, position) in (0..).zip(&mut positions) {
            let reader = client.partition_client(topic, partition, Retry).await?;
            for RecordAndOffset { record, offset } in reader.fetch_records(*position, 1..1_000_000, 100).await?.0 {
                print!("{partition} {offset} {} {}", text(record.key)?, text(record.value)?);
                for (name, value) in record.headers {
                    print!(" {name}={}", String::from_utf8(value)?);
                }
                println!();
                *position = offset + 1;
                count -= 1;
            }
        }
    }
    Ok(())
}
