//! As much of a Kafka producer as it takes to run a transaction on one partition, in the oldest versions of the protocol.

use std::{
    io::{self, Read, Write},
    net::{SocketAddr, TcpStream},
    time::Duration,
};

const PRODUCE: i16 = 0;
const INIT_PRODUCER_ID: i16 = 22;
const ADD_PARTITIONS_TO_TXN: i16 = 24;
const END_TXN: i16 = 26;

const TIMEOUT_MS: i32 = 30_000;
const ONE: [u8; 4] = 1_i32.to_be_bytes();
/// The index of the partition.
const PARTITION: [u8; 4] = 0_i32.to_be_bytes();

/// Why a request has failed.
#[derive(Debug, thiserror::Error)]
pub enum KafkaError {
    /// The broker has answered with an error.
    #[error("the API {api} answers with the error {code}")]
    Refused {
        /// The key of the API.
        api: i16,
        /// The error code.
        code: i16,
    },
    /// The connection has failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// A producer with a transactional id.
pub struct Producer {
    stream: TcpStream,
    /// The transactional id, encoded.
    id: Vec<u8>,
    /// The producer id and its epoch, encoded.
    epoch: Vec<u8>,
    sequence: i32,
}

impl Producer {
    /// Connects to a broker and asks for a producer id.
    pub fn init(address: SocketAddr, id: &str) -> Result<Self, KafkaError> {
        let stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(Duration::from_millis(TIMEOUT_MS as u64)))?;
        let mut producer = Self { stream, id: string(id), epoch: Vec::new(), sequence: 0 };
        let answer = producer.call(INIT_PRODUCER_ID, 0, &TIMEOUT_MS.to_be_bytes(), 4)?;
        producer.epoch = answer[6..16].to_vec();
        Ok(producer)
    }

    /// Writes one record in a transaction of its own, and commits or aborts that.
    pub fn transact(&mut self, topic: &str, value: &str, commits: bool) -> Result<(), KafkaError> {
        // A list of one topic with a list of one partition. Answers begin the same way.
        let partition = [&ONE[..], &string(topic), &ONE, &PARTITION].concat();
        self.call(ADD_PARTITIONS_TO_TXN, 0, &[&self.epoch[..], &partition].concat(), 4 + partition.len())?;
        let (acks, batch) = ((-1_i16).to_be_bytes(), sized(&self.batch(value)));
        self.call(PRODUCE, 3, &[&acks[..], &TIMEOUT_MS.to_be_bytes(), &partition, &batch].concat(), partition.len())?;
        self.sequence += 1;
        self.call(END_TXN, 0, &[&self.epoch[..], &[u8::from(commits)]].concat(), 4).map(drop)
    }

    /// A transactional batch of one record without a key.
    fn batch(&self, value: &str) -> Vec<u8> {
        let varint = |length: usize| u8::try_from(length * 2).ok().filter(|byte| *byte < 0x80).expect("a short value");
        let record = [&[0, 0, 0, 1, varint(value.len())], value.as_bytes(), &[0]].concat();
        // The attributes, the last offset delta, and two timestamps that say there is none.
        let head = [&0x10_i16.to_be_bytes()[..], &[0; 4], &[0xff; 16]].concat();
        let checked =
            [&head[..], &self.epoch, &self.sequence.to_be_bytes(), &ONE, &[varint(record.len())], &record].concat();
        let (leader_epoch, magic) = ([0xff; 4], [2]);
        [&[0; 8][..], &sized(&[&leader_epoch[..], &magic, &crc32c(&checked).to_be_bytes(), &checked].concat())].concat()
    }

    /// Sends a request whose body is the transactional id and `rest`. The answer has its error code at `code_at`.
    fn call(&mut self, api: i16, version: i16, rest: &[u8], code_at: usize) -> Result<Vec<u8>, KafkaError> {
        let head = [&api.to_be_bytes()[..], &version.to_be_bytes(), &ONE, &string("durability")].concat();
        self.stream.write_all(&sized(&[&head, &self.id, rest].concat()))?;
        let mut length = [0; 4];
        self.stream.read_exact(&mut length)?;
        let mut frame = vec![0; u32::from_be_bytes(length) as usize];
        self.stream.read_exact(&mut frame)?;
        let answer = frame.split_off(ONE.len());
        match i16::from_be_bytes([answer[code_at], answer[code_at + 1]]) {
            0 => Ok(answer),
            code => Err(KafkaError::Refused { api, code }),
        }
    }
}

fn string(text: &str) -> Vec<u8> {
    [&(text.len() as u16).to_be_bytes(), text.as_bytes()].concat()
}

fn sized(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u32).to_be_bytes(), bytes].concat()
}

fn crc32c(bytes: &[u8]) -> u32 {
    let shift = |crc: u32, _| (crc >> 1) ^ ((crc & 1) * 0x82f6_3b78);
    !bytes.iter().fold(!0, |crc, &byte| (0..8).fold(crc ^ u32::from(byte), shift))
}
