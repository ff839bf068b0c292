//! The broker.

fn main() -> std::process::ExitCode {
    queen::run_queen()
}
