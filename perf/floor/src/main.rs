//! The floor: the smallest possible server on this runtime, as a baseline for the broker.
//!
//! With its [`recorded`] answers it moves the same bytes as the broker, so the difference in cost is the work of the
//! broker. Only `perf/compare` should connect to it.

mod recorded;

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    process::ExitCode,
    rc::Rc,
};

use mimalloc::MiMalloc;
use queen_runtime::{Executor, ExecutorOptions, TcpListener, reserve_port, spawn_local};

use recorded::Answers;

// The same allocator as the broker, so that it makes no difference.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

const USAGE: &str = "\
usage: floor --port PORT [--cpu CPU] --answers DIR   sends the recorded answers in the files push, push-batch and pop";

/// The port to listen on, the core to run on (any, if not set), and the directory of the answers.
struct Arguments {
    port: u16,
    cpu: Option<usize>,
    answers: PathBuf,
}

impl Arguments {
    fn parse(mut words: impl Iterator<Item = String>) -> Option<Self> {
        let (mut port, mut cpu, mut answers) = (None, None, None);
        while let Some(word) = words.next() {
            match word.as_str() {
                "--answers" => answers = Some(PathBuf::from(words.next()?)),
                "--port" => port = Some(words.next()?.parse().ok()?),
                "--cpu" => cpu = Some(words.next()?.parse().ok()?),
                _ => return None,
            }
        }
        Some(Self { port: port?, cpu, answers: answers? })
    }
}

async fn listen(address: SocketAddr, answers: Rc<Answers>) -> io::Result<()> {
    let listener = TcpListener::bind(address)?;
    println!("listening on {address}");
    loop {
        let stream = listener.accept().await?;
        let answers = Rc::clone(&answers);
        spawn_local(async move {
            // A connection that fails does not affect the others.
            let _ = recorded::serve(stream, &answers).await;
        })
        .detach();
    }
}

fn run(arguments: Arguments) -> Result<(), Box<dyn std::error::Error>> {
    let answers = Answers::read(&arguments.answers)?;
    let reserved = reserve_port(SocketAddr::from((Ipv4Addr::LOCALHOST, arguments.port)))?;
    let address = reserved.address();
    let serve = move || listen(address, Rc::new(answers));
    Executor::spawn("floor", ExecutorOptions { cpu: arguments.cpu, ..ExecutorOptions::default() }, serve)?.join()??;
    Ok(())
}

fn main() -> ExitCode {
    let Some(arguments) = Arguments::parse(std::env::args().skip(1)) else {
        eprintln!("{USAGE}");
        return ExitCode::from(2);
    };
    match run(arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("floor: {error}");
            ExitCode::FAILURE
        }
    }
}
