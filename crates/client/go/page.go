package meridian

import "iter"

// A Page is a part of a longer result. Any page can be short or empty.
type Page[T any] struct {
	Items []T
	Next  []byte // The cursor of the next page, or nil after the last.
}

// paged fetches each page when the loop reaches it. An error ends the sequence.
func paged[T any](read func(cursor []byte) (Page[T], error)) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		var cursor []byte
		for {
			page, err := read(cursor)
			if err != nil {
				var zero T
				yield(zero, err)
				return
			}
			for _, item := range page.Items {
				if !yield(item, nil) {
					return
				}
			}
			if cursor = page.Next; cursor == nil {
				return
			}
		}
	}
}

// Collect reads a whole sequence into memory, up to its first error.
func Collect[T any](seq iter.Seq2[T, error]) ([]T, error) {
	var items []T
	for item, err := range seq {
		if err != nil {
			return items, err
		}
		items = append(items, item)
	}
	return items, nil
}

func convert[From, To any](items []From, f func(From) To) []To {
	out := make([]To, len(items))
	for i, item := range items {
		out[i] = f(item)
	}
	return out
}
