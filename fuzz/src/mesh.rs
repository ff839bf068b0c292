//! The bytes of a mesh connection. No input may cause a panic or authenticate a peer, and it must not matter how the
//! bytes are split into reads. The same bytes are also read as a file of peers.

use queen_mesh::{parse_peers, parse_peers_file};
use queen_wire::mesh::{FrameError, Framing, Listener, ListenerStep, Message, Next, Secret, append_frame};

const LABEL: &str = "queen-mesh/1";

/// Checks three rules. The bytes hold the same frames however they are split. A message that parses is unchanged after
/// it is rendered and parsed again. Bytes alone do not authenticate a peer to a listener that has a secret.
pub fn mesh(data: &[u8]) {
    peers_file(data);
    let whole = frames(data, data.len());
    assert_eq!(whole, frames(data, 1));
    for (tag, payload) in &whole.0 {
        if let Ok(Some(message)) = Message::parse(*tag, payload) {
            let (tag, payload) = message.render();
            assert_eq!(Message::parse(tag, &payload), Ok(Some(message)));
        }
        let mut resent = Vec::new();
        append_frame(&mut resent, *tag, payload, None);
        assert!(data.windows(resent.len()).any(|window| window == resent), "the frame is not in the input");
    }
    let secret = Secret::new("not in any seed").map(|secret| secret.replacing("nor this one"));
    let mut listener = Listener::new(secret, LABEL, "me", true, [7; 16]);
    for (tag, payload) in &whole.0 {
        match listener.step(*tag, payload) {
            Ok(ListenerStep::Send(_)) => {}
            Ok(ListenerStep::Proven(proven)) => panic!("{proven:?}"),
            Err(_) => break,
        }
    }
    let mut open = Listener::new(None, LABEL, "me", true, [7; 16]);
    if let Some((tag, payload)) = whole.0.first()
        && let Ok(step) = open.step(*tag, payload)
    {
        let ListenerStep::Proven(proven) = step else { panic!("a listener without a secret sent a challenge") };
        assert!(proven.seals.is_none() && proven.peer.server_id != "me");
        assert!(queen_wire::mesh::is_server_id(&proven.peer.server_id));
    }
}

/// A file that is accepted gives a list with peers, which is a file with the same meaning.
fn peers_file(data: &[u8]) {
    if let Ok(list) = parse_peers_file(&String::from_utf8_lossy(data)) {
        assert!(parse_peers(&list, 1).is_ok_and(|peers| !peers.is_empty()));
        assert_eq!(parse_peers_file(&list), Ok(list));
    }
}

/// The frames in `data`, read in pieces of `piece` bytes, and the error that ended them, if any.
fn frames(data: &[u8], piece: usize) -> (Vec<(u8, Vec<u8>)>, Option<FrameError>) {
    let (mut framing, mut found, mut input) = (Framing::unauthenticated(), Vec::new(), Vec::new());
    for bytes in data.chunks(piece.max(1)) {
        input.extend_from_slice(bytes);
        loop {
            match framing.next(&input) {
                Ok(Next::NeedMore { bytes }) => {
                    assert!(bytes > input.len());
                    break;
                }
                Ok(Next::Frame { tag, payload, consumed }) => {
                    found.push((tag, payload.to_vec()));
                    input.drain(..consumed);
                }
                Err(error) => return (found, Some(error)),
            }
        }
    }
    (found, None)
}
