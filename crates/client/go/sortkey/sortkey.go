// Package sortkey encodes sort keys so that their bytes have the order of their values.
//
// The format is that of the FoundationDB tuple layer. Types do not interleave: every integer sorts
// before every float, so keep to one type in each position.
package sortkey

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"math/bits"
	"reflect"
	"time"
	"unicode/utf8"
)

// A Key is a [Raw], [Bytes] or a [Tuple].
type Key interface {
	// Encode returns the stored bytes.
	Encode() (Raw, error)
}

// Raw is a sort key that is stored as it is.
type Raw string

// Bytes is stored as [Raw] is. As the bound of a range, it is never refused for its type.
type Bytes []byte

// A Tuple holds byte slices, UTF-8 strings, integers, floats, booleans and times. A [time.Time] is
// stored as an integer of Unix milliseconds.
type Tuple []any

// ErrNotTuple reports a sort key that is not an encoded tuple.
var ErrNotTuple = errors.New("sortkey: not an encoded tuple")

const (
	tagBytes = 0x01
	tagText  = 0x02
	tagZero  = 0x14
	tagFloat = 0x21
	tagFalse = 0x26
	tagTrue  = 0x27

	signBit = 1 << 63
)

// Encode implements [Key].
func (r Raw) Encode() (Raw, error) { return r, nil }

// Encode implements [Key].
func (b Bytes) Encode() (Raw, error) { return Raw(b), nil }

// Encode implements [Key].
func (t Tuple) Encode() (Raw, error) {
	var out []byte
	for _, part := range t {
		if at, ok := part.(time.Time); ok {
			part = at.UnixMilli()
		}
		// Reflection also accepts named types, such as an application's IDs.
		switch v := reflect.ValueOf(part); {
		case v.Kind() == reflect.Slice && v.Type().Elem().Kind() == reflect.Uint8:
			out = appendEscaped(out, tagBytes, v.Bytes())
		case v.Kind() == reflect.String && utf8.ValidString(v.String()):
			out = appendEscaped(out, tagText, []byte(v.String()))
		case v.Kind() == reflect.Bool && v.Bool():
			out = append(out, tagTrue)
		case v.Kind() == reflect.Bool:
			out = append(out, tagFalse)
		case v.CanInt() && v.Int() < 0:
			out = appendInteger(out, -uint64(v.Int()), true)
		case v.CanInt():
			out = appendInteger(out, uint64(v.Int()), false)
		case v.CanUint():
			out = appendInteger(out, v.Uint(), false)
		case v.CanFloat() && !math.IsNaN(v.Float()):
			out = appendFloat(out, v.Float())
		default:
			return "", fmt.Errorf("sortkey: a tuple cannot contain %#v", part)
		}
	}
	return Raw(out), nil
}

func appendEscaped(out []byte, tag byte, data []byte) []byte {
	out = append(out, tag)
	out = append(out, bytes.ReplaceAll(data, []byte{0}, []byte{0, 0xff})...)
	return append(out, 0)
}

func appendInteger(out []byte, magnitude uint64, negative bool) []byte {
	size := (bits.Len64(magnitude) + 7) / 8
	tag := tagZero + size
	if negative {
		tag, magnitude = tagZero-size, ^magnitude
	}
	return append(append(out, byte(tag)), binary.BigEndian.AppendUint64(nil, magnitude)[8-size:]...)
}

func appendFloat(out []byte, number float64) []byte {
	stored := math.Float64bits(number) | signBit
	if math.Signbit(number) {
		stored = ^stored
	}
	return binary.BigEndian.AppendUint64(append(out, tagFloat), stored)
}

// Decode returns the parts of an encoded tuple as []byte, string, int64, float64 and bool. An
// integer above the range of int64 is a uint64, and one below it is an error.
func (r Raw) Decode() (Tuple, error) {
	var parts Tuple
	for rest := []byte(r); len(rest) > 0; {
		part, size, ok := decodePart(int(rest[0]), rest[1:])
		if !ok {
			return nil, ErrNotTuple
		}
		parts, rest = append(parts, part), rest[1+size:]
	}
	return parts, nil
}

func decodePart(tag int, body []byte) (part any, size int, ok bool) {
	switch {
	case tag == tagFalse || tag == tagTrue:
		return tag == tagTrue, 0, true
	case tag == tagBytes:
		return unescape(body)
	case tag == tagText:
		data, size, ok := unescape(body)
		return string(data), size, ok && utf8.Valid(data)
	case tag == tagFloat && len(body) >= 8:
		stored := binary.BigEndian.Uint64(body)
		if stored&signBit == 0 {
			return math.Float64frombits(^stored), 8, true
		}
		return math.Float64frombits(stored ^ signBit), 8, true
	}
	return decodeInteger(tag, body)
}

func unescape(body []byte) (data []byte, size int, ok bool) {
	for i := 0; i < len(body); i++ {
		b := body[i]
		if b == 0 {
			if i++; i == len(body) || body[i] != 0xff {
				return data, i, true
			}
		}
		data = append(data, b)
	}
	return nil, 0, false
}

func decodeInteger(tag int, body []byte) (part any, size int, ok bool) {
	size = max(tag-tagZero, tagZero-tag)
	if size > min(len(body), 8) {
		return nil, 0, false
	}
	var magnitude uint64
	for _, b := range body[:size] {
		if tag < tagZero {
			b = ^b
		}
		magnitude = magnitude<<8 | uint64(b)
	}
	switch {
	case tag < tagZero:
		return int64(-magnitude), size, magnitude <= signBit
	case magnitude > math.MaxInt64:
		return magnitude, size, true
	}
	return int64(magnitude), size, true
}
