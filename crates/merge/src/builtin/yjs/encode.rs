//! Encodes united updates. Equal sets of elements give equal bytes, however they were split.

use meridian_base::varint::{put_bytes, put_u64};

use super::{
    ANY, COLLECTED, DELETED, HAS_KEY, HAS_LEFT, HAS_RIGHT, JSON, Position, Run, SKIP, TEXT, Updates,
};

impl Updates<'_> {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        // Yjs writes the highest client first.
        let clients = Vec::from_iter(self.runs.chunk_by(|a, b| a.client == b.client).rev());
        put_u64(&mut out, clients.len() as u64);
        for runs in clients {
            self.encode_client(runs, &mut out);
        }
        let clients = Vec::from_iter(self.deletions.chunk_by(|a, b| a.client == b.client).rev());
        put_u64(&mut out, clients.len() as u64);
        for deletions in clients {
            put_u64(&mut out, deletions[0].client);
            put_u64(&mut out, deletions.len() as u64);
            for deletion in deletions {
                put_u64(&mut out, deletion.start);
                put_u64(&mut out, deletion.end - deletion.start);
            }
        }
        out
    }

    fn encode_client(&self, runs: &[Run<'_>], out: &mut Vec<u8>) {
        let (mut structs, mut count, mut clock) = (Vec::new(), 0, runs[0].start);
        for chain in runs.chunk_by(continues) {
            let whole = Run { end: chain[chain.len() - 1].end, ..chain[0] };
            if clock < whole.start {
                structs.push(SKIP);
                put_u64(&mut structs, whole.start - clock);
                count += 1;
            }
            clock = whole.start;
            let mut values = chain.iter().flat_map(|run| self.contents.of(run).1);
            while clock < whole.end {
                let end = self.struct_end(&whole, clock);
                encode_header(whole.kind, whole.position_at(clock), &mut structs);
                if whole.kind == TEXT {
                    let text = Vec::from_iter(chain.iter().map(|run| self.contents.of(run).0));
                    // Like Yjs, this replaces half a surrogate pair with U+FFFD.
                    put_bytes(&mut structs, String::from_utf16_lossy(&text.concat()).as_bytes());
                } else if matches!(whole.kind, COLLECTED | DELETED | JSON | ANY) {
                    put_u64(&mut structs, end - clock);
                }
                for (_, value) in (clock..end).zip(&mut values) {
                    structs.extend_from_slice(value);
                }
                (clock, count) = (end, count + 1);
            }
        }
        for number in [count, runs[0].client, runs[0].start] {
            put_u64(out, number);
        }
        out.append(&mut structs);
    }

    /// Where the struct that starts at `clock` ends.
    fn struct_end(&self, run: &Run<'_>, clock: u64) -> u64 {
        match run.kind {
            COLLECTED | DELETED | TEXT => run.end,
            // Yjs never puts a map's current value in one struct with the values that it replaced.
            JSON | ANY => {
                let id = (run.client, clock);
                let next = self.deletions.partition_point(|it| (it.client, it.end) <= id);
                let next = self.deletions.get(next).filter(|it| it.client == run.client);
                let edge = next.map(|it| if it.start > clock { it.start } else { it.end });
                edge.map_or(run.end, |edge| edge.min(run.end))
            }
            _ => clock + 1,
        }
    }
}

fn continues(run: &Run<'_>, next: &Run<'_>) -> bool {
    run.end == next.start && run.kind == next.kind && run.position_at(run.end) == next.position
}

fn encode_header(kind: u8, position: Position<'_>, out: &mut Vec<u8>) {
    let Position { left, right, parent, has_key } = position;
    let flag = |is_set, flag| if is_set { flag } else { 0 };
    let neighbours = flag(left.is_some(), HAS_LEFT) | flag(right.is_some(), HAS_RIGHT);
    out.push(kind | neighbours | flag(has_key, HAS_KEY));
    for (client, clock) in left.into_iter().chain(right) {
        put_u64(out, client);
        put_u64(out, clock);
    }
    out.extend_from_slice(parent);
}
