//! The facade: Kafka's protocol on one port, in front of a broker's HTTP.

fn main() -> std::process::ExitCode {
    queen::run_queen_kafka()
}
