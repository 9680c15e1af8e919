package acceptance

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"time"

	"meridian.example/meridian"
	"meridian.example/meridian/sortkey"
)

// The conversions between the notation of the conformance cases and Go values.

type object = map[string]any

func text(v any) string { return string(data(v)) }
func integer(v any) int { return int(v.(float64)) }

func data(v any) (out []byte) {
	for _, r := range v.(string) {
		out = append(out, byte(r))
	}
	return out
}

func decimal(v any) int64 { return parsed(strconv.ParseInt(v.(string), 10, 64)) }

func parsed[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func each[From, To any](items []From, f func(From) To) []To {
	out := []To{}
	for _, item := range items {
		out = append(out, f(item))
	}
	return out
}

func texts(v any) []string { return each(v.([]any), text) }

func sortKey(v any) sortkey.Key {
	switch v := v.(type) {
	case nil:
		return nil
	case string:
		return sortkey.Raw(text(v))
	case []any:
		return sortkey.Tuple(each(v, part))
	}
	return sortkey.Tuple{part(v)}
}

func part(v any) any {
	if _, ok := v.(float64); ok {
		return integer(v)
	}
	switch o, _ := v.(object); {
	case o["bytes"] != nil:
		return data(o["bytes"])
	case o["float"] != nil:
		return parsed(strconv.ParseFloat(text(o["float"]), 64))
	case o["time"] != nil:
		return time.UnixMilli(int64(o["time"].(float64)))
	case o["integer"] != nil:
		if n, err := strconv.ParseUint(text(o["integer"]), 10, 64); err == nil {
			return n
		}
		return decimal(o["integer"])
	}
	return v
}

func siblings(values []meridian.Value) []string {
	return slices.Sorted(slices.Values(each(values, func(v meridian.Value) string { return string(v.Data) })))
}

func toJSON(v any) any {
	switch v := v.(type) {
	case string:
		return string(each([]byte(v), func(b byte) rune { return rune(b) }))
	case []byte:
		if v == nil {
			return nil
		}
		return toJSON(string(v))
	case int:
		return float64(v)
	case uint64:
		return float64(v)
	case int64:
		return fmt.Sprint(v)
	case meridian.Row:
		return toJSON(siblings(v.Values))
	case meridian.Scored:
		return toJSON([]any{v.Member, v.Score})
	case meridian.FieldValue:
		return toJSON([]any{v.Name, v.Value})
	case meridian.IndexStatus:
		return []any{v.Name, v.Field}
	case map[string][]string:
		return toJSON(each(slices.Sorted(maps.Keys(v)), func(key string) []any { return []any{key, v[key]} }))
	}
	if list := reflect.ValueOf(v); list.Kind() == reflect.Slice {
		out := []any{}
		for _, item := range list.Seq2() {
			out = append(out, toJSON(item.Interface()))
		}
		return out
	}
	return v
}
