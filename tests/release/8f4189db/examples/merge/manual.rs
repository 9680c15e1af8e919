use std::collections::BTreeSet;

fn merge(siblings: Vec<BTreeSet<String>>) -> BTreeSet<String> {
    siblings.into_iter().flatten().collect()
}

meridian_merge_guest::export!(merge, samples = [r#"["sea"]"#, r#"["sea","sun"]"#]);
