//! Counts and selections. The snapshot's caches describe the stored rows; the evaluator adds the
//! difference that the pending writes make.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use meridian_crdt::typed::{Element, Kind, Part, Reading, Selected, Selection, Span, Subkey};

use crate::overlay::{KeyId, Overlay, Range};
use crate::{Preparation, Snapshot, Stop};

impl<S: Snapshot> Overlay<'_, S> {
    /// Whether the snapshot's count of the stored rows can be a base for the current count.
    fn may_use_cache(&self, key: KeyId, kind: Kind) -> bool {
        let state = &self.keys[key];
        !(state.is_cleared || kind == Kind::Map && state.has_nested_writes)
    }

    /// The number of elements of one kind, if it is known without a scan.
    pub(crate) fn known_count(&mut self, key: KeyId, kind: Kind) -> Result<Option<u64>, Stop> {
        if let Some((_, count)) = self.keys[key].memo.count.filter(|(of, _)| *of == kind) {
            return Ok(Some(count));
        }
        let cached = self.snapshot.cached_count(&self.keys[key].located, kind);
        // The cache counts rows, and a nested collection is one field with many rows.
        let Some(stored) = cached.filter(|it| it.nested == 0 && self.may_use_cache(key, kind))
        else {
            return Ok(None);
        };
        let mut count = stored.rows;
        for [before, after] in self.pending_changes(key, kind)? {
            count = (count + u64::from(after.is_some())).saturating_sub(before.is_some().into());
        }
        self.keys[key].memo.count = Some((kind, count));
        Ok(Some(count))
    }

    /// The number of members of a key, or of fields if it is a map.
    pub(crate) fn count(&mut self, key: KeyId, kind: Kind) -> Result<u64, Stop> {
        self.count_caching_above(key, kind, usize::MAX)
    }

    /// As [`Self::count`], and has the count of more than so many rows cached.
    pub(crate) fn count_caching_above(
        &mut self,
        key: KeyId,
        kind: Kind,
        rows: usize,
    ) -> Result<u64, Stop> {
        if let Some(count) = self.known_count(key, kind)? {
            return Ok(count);
        }
        let state = &self.keys[key];
        let is_cached = self.snapshot.cached_count(&state.located, kind).is_some();
        let should_cache = !is_cached && self.may_use_cache(key, kind);
        let inline = self.settings.uncached_rows.min(rows).saturating_add(state.cached_rows());
        let most = if should_cache { inline } else { usize::MAX };
        let (mut count, mut examined, mut has_nested, mut last) = (0, 0, false, None);
        let stopped = self.scan(key, &Range::of_kind(kind), |row| {
            if row.visible.is_some() && row.subkey.is_counted() {
                let Subkey { field, part } = row.subkey;
                has_nested |= field.is_some() && !matches!(part, Part::Row(Kind::Value, _));
                count += u64::from(field.is_none() || field != last);
                last = field;
            }
            examined += 1;
            if examined > most { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        if stopped.is_some() {
            return Err(self.needs(key, kind, None));
        }
        self.keys[key].memo.count = (!has_nested).then_some((kind, count));
        Ok(count)
    }

    /// The type of a map's field and its number of elements.
    pub(crate) fn count_field(
        &mut self,
        key: KeyId,
        field: &Bytes,
    ) -> Result<(Option<Kind>, u64), Stop> {
        let (mut reading, mut kind, mut count) = (Reading::default(), None, 0);
        self.scan(key, &Range::all(Some(field.clone())), |row| {
            if let (Some(_), Part::Row(of, _)) = (&row.visible, &row.subkey.part)
                && reading.shows(&row.subkey)
            {
                (kind, count) = (Some(*of), count + 1);
            }
            ControlFlow::<()>::Continue(())
        })?;
        Ok((kind, count))
    }

    /// Opens the key's member index and applies the pending writes to it. Do this before a type
    /// lookup: the index lets that lookup skip the tombstones of popped members.
    pub(crate) fn open_index(
        &mut self,
        key: KeyId,
        kind: Kind,
        selection: &Selection,
    ) -> Result<(), Stop> {
        let state = &self.keys[key];
        if state.memo.index == Some(kind) || state.expiry.has_ended() {
            return Ok(());
        }
        let mut selection = selection.clone();
        // A partial index must hold the member whose rank is wanted.
        if kind == Kind::SortedSet
            && let Some(Element::Scored(_, score)) = self.named(key, kind, &selection)?
        {
            selection.span = Span::Scores(Bound::Included(score), Bound::Included(score));
        }
        let (state, selection, mut changes) = (&self.keys[key], &selection, Vec::new());
        if state.is_cleared {
            self.snapshot.open_empty_index(&state.located, kind, selection);
            self.scan(key, &Range::of_kind(kind), |row| {
                let member = row.visible.map(|visible| visible.element.indexed(&row.subkey));
                changes.extend(member.map(|member| [None, Some(member)]));
                ControlFlow::<()>::Continue(())
            })?;
        } else if self
            .snapshot
            .open_index(&state.located, kind, selection)
            .map_err(Stop::Aborted)?
        {
            changes = self.pending_changes(key, kind)?;
        } else {
            return Err(self.needs(key, kind, Some(selection.clone())));
        }
        for change in changes {
            self.edit_index(key, kind, change);
        }
        self.keys[key].memo.index = Some(kind);
        Ok(())
    }

    /// Replaces one member in the open index.
    pub(crate) fn edit_index(&mut self, key: KeyId, kind: Kind, change: [Option<Element>; 2]) {
        for (member, is_present) in change.into_iter().zip([false, true]) {
            if let Some(member) = member {
                self.snapshot.edit_index(&self.keys[key].located, kind, member, is_present);
            }
        }
    }

    /// Selects members of a key that is a set, sorted set or list.
    pub(crate) fn select(
        &mut self,
        key: KeyId,
        kind: Kind,
        selection: &Selection,
    ) -> Result<Selected, Stop> {
        self.open_index(key, kind, selection)?;
        let named = self.named(key, kind, selection)?;
        let (state, is_unbounded) =
            (&self.keys[key], matches!(selection.span, Span::All | Span::Random { .. }));
        match self.snapshot.select(&state.located, (kind, selection), named.as_ref()) {
            Some(mut selected) => {
                self.budget.charge(selected.members.len(), 0);
                if is_unbounded {
                    // A partial index knows only its own members.
                    selected.count = self.count(key, kind)?;
                }
                Ok(selected)
            }
            // A partial index holds the other end, or its members are used up.
            None if is_unbounded && selection.skip <= Selection::MAX_COUNT => {
                let skip = selection.skip + state.cached_rows() as u64;
                Err(self.needs(key, kind, Some(Selection { skip, ..selection.clone() })))
            }
            None => Err(Stop::invalid(
                "selected",
                "the collection exceeds the member index, so only its ends can be selected; read \
                 it in pages",
            )),
        }
    }

    /// The member that a selection names, if it exists.
    fn named(
        &mut self,
        key: KeyId,
        kind: Kind,
        selection: &Selection,
    ) -> Result<Option<Element>, Stop> {
        let Span::Member(name) = &selection.span else { return Ok(None) };
        self.element(key, &Subkey { field: None, part: Part::Row(kind, name.clone()) })
    }

    fn needs(&self, key: KeyId, kind: Kind, selection: Option<Selection>) -> Stop {
        Stop::Needs(Box::new(Preparation { key: self.keys[key].name.clone(), kind, selection }))
    }
}
