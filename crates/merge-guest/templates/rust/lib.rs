use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Player {
    badges: Vec<String>,
    best_score: u64,
}

fn merge(siblings: Vec<Player>) -> Player {
    let mut merged = Player::default();
    for player in siblings {
        merged.badges.extend(player.badges);
        merged.best_score = merged.best_score.max(player.best_score);
    }
    // Equal values must have equal bytes. A `BTreeSet` does that too, for more fuel.
    merged.badges.sort();
    merged.badges.dedup();
    merged
}

// `meridian merge test` mutates the samples and checks the merge laws on the results.
meridian_merge_guest::export!(
    merge,
    samples = [
        r#"{"badges":["gold"],"best_score":7}"#,
        r#"{"badges":["fast"],"best_score":12}"#
    ]
);
